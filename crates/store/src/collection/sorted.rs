//! Sorted sets: distinct members, ordered by score and then bytewise.
//!
//! A sorted set that exceeds one row has an [index](super::score_index) from members to scores.

use std::ops::ControlFlow;

use super::Direction;
use super::element::{Score, ScoredElement};
use super::score_index::ScoreIndex;
use super::table::ByHash;
use super::tree::{Child, Cut, Order, Splice, Tree, by_bound, count, cut_in_order, walk_row};
use crate::key::KeyHasher;

/// A leaf of long members holds up to this many, within [`WIDE_LEAF_LEN_MAX`] bytes. A leaf for
/// each would add 72 bytes per member.
const WIDE_LEAF_COUNT_MAX: u64 = 8;
/// Together with the Arc's header, this is exactly one of the allocator's size classes.
const WIDE_LEAF_LEN_MAX: usize = 4080;

/// The lower bound of the members in a subtree.
#[derive(Clone, Default, Debug)]
pub(super) struct ScoreBound {
    score: Score,
    member: Box<[u8]>,
}

impl ScoreBound {
    fn element(&self) -> ScoredElement<'_> {
        ScoredElement { score: self.score, member: &self.member }
    }
}

pub(super) struct ByScore;

impl Order for ByScore {
    type Bound = ScoreBound;

    const IS_STRICT: bool = true;

    #[inline(always)]
    fn element_len(row: &[u8]) -> usize {
        let mut rest = row;
        ScoredElement::take(&mut rest);
        row.len() - rest.len()
    }

    fn fits_leaf(len: usize, count: u64) -> bool {
        len <= Self::LEAF_LEN_MAX || (len <= WIDE_LEAF_LEN_MAX && count <= WIDE_LEAF_COUNT_MAX)
    }

    fn bound(&self, left: &[u8], mut right: &[u8]) -> ScoreBound {
        let first = ScoredElement::take(&mut right);
        let member = elements(left).last().map_or(first.member, |last| separator(last, first));
        ScoreBound { score: first.score, member: member.into() }
    }

    fn cut(&self, row: &[u8]) -> Option<Cut<ScoreBound>> {
        cut_in_order(self, row)
    }
}

/// The shortest prefix of `right`'s member that, with its score, still sorts after `left`.
pub(super) fn separator<'r>(left: ScoredElement<'_>, right: ScoredElement<'r>) -> &'r [u8] {
    if left.score != right.score {
        return &[];
    }
    let common = left.member.iter().zip(right.member).take_while(|(a, b)| a == b).count();
    right.member.get(..=common).unwrap_or(right.member)
}

pub(super) fn elements(mut row: &[u8]) -> impl Iterator<Item = ScoredElement<'_>> {
    std::iter::from_fn(move || (!row.is_empty()).then(|| ScoredElement::take(&mut row)))
}

/// A member with its score.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Ranked<'t> {
    /// The member's score.
    pub score: Score,
    /// The member's bytes.
    pub member: &'t [u8],
}

/// The result of putting a member into a sorted set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placed {
    /// The member is new.
    Added,
    /// The member existed with another score.
    Moved,
    /// The member existed with the same score.
    Unchanged,
}

/// A sorted set that is stored outside its entry.
#[derive(Clone, Debug)]
pub(crate) struct Sorted {
    pub(super) members: Tree<ScoreBound>,
    /// Maps members to their scores. It is `None` until `members` outgrows one row.
    pub(super) scores: Option<Box<ScoreIndex>>,
}

/// A read-only view of a stored sorted set. It is valid until the transaction makes a change.
#[derive(Clone, Copy)]
pub struct SortedView<'t> {
    form: Form<'t>,
    hasher: &'t KeyHasher,
}

#[derive(Clone, Copy)]
enum Form<'t> {
    Row(&'t [u8]),
    Sorted(&'t Sorted),
}

impl<'t> SortedView<'t> {
    pub(crate) fn of_row(row: &'t [u8], hasher: &'t KeyHasher) -> SortedView<'t> {
        SortedView { form: Form::Row(row), hasher }
    }

    pub(super) fn of_sorted(sorted: &'t Sorted, hasher: &'t KeyHasher) -> SortedView<'t> {
        SortedView { form: Form::Sorted(sorted), hasher }
    }

    /// The number of members. A stored sorted set has at least one.
    #[must_use]
    pub fn len(self) -> u64 {
        match self.form {
            Form::Row(row) => count::<ByScore>(row),
            Form::Sorted(sorted) => sorted.members.len(),
        }
    }

    /// Whether the sorted set is empty. A stored one never is.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The score of a member.
    #[must_use]
    pub fn score(self, member: &[u8]) -> Option<Score> {
        match self.form {
            Form::Row(row) => score_in_row(row, member),
            Form::Sorted(sorted) => sorted.score(ByHash(self.hasher), member),
        }
    }

    /// Counts the leading members for which `is_before` holds. The predicate must be true up to
    /// some point in the order, and false after it.
    #[must_use]
    pub fn count_while(self, mut is_before: impl FnMut(Ranked<'_>) -> bool) -> u64 {
        match self.form {
            Form::Row(row) => count_in_row(row, &mut is_before),
            Form::Sorted(sorted) => sorted.members.count_while(is_before),
        }
    }

    /// The number of members that sort before this one, which need not exist.
    #[must_use]
    pub fn rank(self, score: Score, member: &[u8]) -> u64 {
        self.count_while(|other| (other.score, other.member) < (score, member))
    }

    /// Visits the members in `direction`, after skipping the first `skip` in that direction.
    pub fn walk(
        self,
        direction: Direction,
        mut skip: u64,
        mut visit: impl FnMut(Ranked<'t>) -> ControlFlow<()>,
    ) {
        let mut visit = |mut element: &'t [u8]| {
            let ScoredElement { score, member } = ScoredElement::take(&mut element);
            visit(Ranked { score, member })
        };
        match self.form {
            Form::Row(row) => {
                let _ = walk_row::<ByScore>(row, direction, &mut skip, &mut visit);
            }
            Form::Sorted(sorted) => sorted.members.walk::<ByScore>(direction, skip, &mut visit),
        }
    }

    /// The member at an index.
    #[must_use]
    pub fn nth(self, index: u64) -> Option<Ranked<'t>> {
        let mut found = None;
        self.walk(Direction::Forward, index, |ranked| {
            found = Some(ranked);
            ControlFlow::Break(())
        });
        found
    }

    /// Runs one step of ZSCAN; see [`super::TableView::scan`].
    pub fn scan(self, cursor: u64, count: u64, mut visit: impl FnMut(Ranked<'_>)) -> u64 {
        if let Form::Sorted(Sorted { members, scores: Some(scores) }) = self.form {
            return scores.scan(ByHash(self.hasher), members, (cursor, count), visit);
        }
        self.walk(Direction::Forward, 0, |ranked| {
            visit(ranked);
            ControlFlow::Continue(())
        });
        0
    }
}

fn score_in_row(row: &[u8], member: &[u8]) -> Option<Score> {
    Some(elements(row).find(|element| element.member == member)?.score)
}

fn count_in_row(mut row: &[u8], is_before: &mut impl FnMut(Ranked<'_>) -> bool) -> u64 {
    let mut count = 0;
    while !row.is_empty() {
        let ScoredElement { score, member } = ScoredElement::take(&mut row);
        if !is_before(Ranked { score, member }) {
            break;
        }
        count += 1;
    }
    count
}

/// Picks the child that an element belongs to.
fn by_place<'e>(element: &'e ScoredElement<'e>) -> impl FnMut(&[Child<ScoreBound>]) -> usize + 'e {
    |children| by_bound(children, |from| from.element() <= *element)
}

impl Sorted {
    /// Creates a sorted set from one row.
    pub(super) fn of_row(row: &[u8]) -> Sorted {
        Sorted { members: Tree::of_row::<ByScore>(row), scores: None }
    }

    /// Creates a sorted set from any number of encoded elements, which are distinct and in order.
    pub(super) fn of_ordered(order: ByHash<'_>, elements: &[u8]) -> Sorted {
        let members = Tree::of_ordered(&ByScore, elements);
        let scores = members.as_row().is_none().then(|| Box::new(ScoreIndex::of(order, &members)));
        Sorted { members, scores }
    }

    pub(super) fn len(&self) -> u64 {
        self.members.len()
    }

    pub(super) fn memory(&self) -> usize {
        let index = self.scores.as_ref().map(|it| size_of::<ScoreIndex>() + it.tree.memory());
        self.members.memory() + index.unwrap_or(0)
    }

    pub(super) fn members(&self) -> &Tree<ScoreBound> {
        &self.members
    }

    pub(super) fn into_trees(self) -> (Tree<ScoreBound>, Option<Tree<u64>>) {
        (self.members, self.scores.map(|index| index.tree))
    }

    fn score(&self, order: ByHash<'_>, member: &[u8]) -> Option<Score> {
        match &self.scores {
            Some(scores) => scores.score(order, &self.members, member),
            None => score_in_row(self.members.row(|_| 0), member),
        }
    }

    /// Adds a member, or updates its score.
    pub(super) fn put(&mut self, order: ByHash<'_>, score: Score, member: &[u8]) -> Placed {
        let element = ScoredElement { score, member };
        let known = match &mut self.scores {
            Some(scores) => scores.put(order, &self.members, element),
            None => self.score(order, member),
        };
        let placed = match known {
            Some(known) if known == score => return Placed::Unchanged,
            Some(known) => {
                self.take_out(ScoredElement { score: known, member });
                Placed::Moved
            }
            None => Placed::Added,
        };
        let mut added = Vec::with_capacity(member.len() + 13);
        element.put(&mut added);
        self.members.splice(&ByScore, by_place(&element), |row| Splice {
            at: offset(row, &element),
            removed: 0,
            added: &added,
            change: 1,
        });
        if self.scores.is_none() && self.members.as_row().is_none() {
            self.scores = Some(Box::new(ScoreIndex::of(order, &self.members)));
        }
        placed
    }

    /// Removes a member. Returns whether it existed.
    pub(super) fn remove(&mut self, order: ByHash<'_>, member: &[u8]) -> bool {
        let known = match &mut self.scores {
            Some(scores) => scores.remove(order, &self.members, member),
            None => self.score(order, member),
        };
        let Some(score) = known else { return false };
        self.take_out(ScoredElement { score, member });
        true
    }

    fn take_out(&mut self, element: ScoredElement<'_>) {
        self.members.splice(&ByScore, by_place(&element), |row| {
            let at = offset(row, &element);
            let removed = ByScore::element_len(&row[at..]);
            Splice { at, removed, added: &[], change: -1 }
        });
    }
}

impl Tree<ScoreBound> {
    fn count_while(&self, mut is_before: impl FnMut(Ranked<'_>) -> bool) -> u64 {
        let mut passed = 0;
        let row = self.row(|children| {
            let at = by_bound(children, |from| {
                is_before(Ranked { score: from.score, member: &from.member })
            });
            passed += children[..at].iter().map(|child| child.len).sum::<u64>();
            at
        });
        passed + count_in_row(row, &mut is_before)
    }

    /// The first element at or after `place`.
    pub(super) fn first_from(&self, place: ScoredElement<'_>) -> Option<ScoredElement<'_>> {
        let in_row = elements(self.row(by_place(&place))).find(|it| *it >= place);
        in_row.or_else(|| self.around(place).1)
    }

    /// The last element before `place`, and the first one at or after it.
    pub(super) fn around(
        &self,
        place: ScoredElement<'_>,
    ) -> (Option<ScoredElement<'_>>, Option<ScoredElement<'_>>) {
        let rank = self.count_while(|it| (it.score, it.member) < (place.score, place.member));
        let (mut previous, mut next) = (None, None);
        self.walk::<ByScore>(Direction::Forward, rank.saturating_sub(1), &mut |mut element| {
            let element = Some(ScoredElement::take(&mut element));
            if rank > 0 && previous.is_none() {
                previous = element;
                return ControlFlow::Continue(());
            }
            next = element;
            ControlFlow::Break(())
        });
        (previous, next)
    }
}

/// The byte offset of an element in a row, or the offset at which to insert it.
fn offset(row: &[u8], element: &ScoredElement<'_>) -> usize {
    let mut rest = row;
    while !rest.is_empty() {
        let at = row.len() - rest.len();
        if ScoredElement::take(&mut rest) >= *element {
            return at;
        }
    }
    row.len()
}
