//! The index of a large sorted set: a hash tree that maps members to their scores.
//!
//! ```text
//!                 field                           value
//! short member    the member                      score
//! long member     a fingerprint of 7 bytes        score, a prefix of the member
//! ```
//! A long member is stored in full only in the tree of members. Its entry here refers to it.
//!
//! Invariant: a prefix is not empty, and the member is the first one at or after its score and
//! prefix. An entry thus identifies its member exactly, even if hashes collide. Removals preserve
//! the invariant, and an insertion may have to lengthen the prefix of the next member.

use std::ops::ControlFlow;

use super::Direction;
use super::element::{FieldElement, Score, ScoredElement};
use super::sorted::{ByScore, Ranked, ScoreBound, separator};
use super::table::{ByHash, Slot, TableView};
use super::tree::Tree;

/// A longer member is not copied into the index, at the price of a second search per lookup.
const SHORT_LEN_MAX: usize = 64;

const SCORE_LEN: usize = 8;

type Members = Tree<ScoreBound>;

/// Finds the score of a member. Methods that change it run before the tree of members is changed.
#[derive(Clone, Debug)]
pub(super) struct ScoreIndex {
    pub(super) tree: Tree<u64>,
    /// A long member has been added at some time.
    has_long: bool,
}

impl ScoreIndex {
    pub(super) fn of(order: ByHash<'_>, members: &Members) -> ScoreIndex {
        let mut entries = Vec::new();
        let (mut previous, mut has_long) = (None, false);
        members.walk::<ByScore>(Direction::Forward, 0, &mut |mut element| {
            let element = ScoredElement::take(&mut element);
            has_long |= is_long(element.member);
            put_entry(&mut entries, order, element, previous.replace(element));
            ControlFlow::Continue(())
        });
        ScoreIndex { tree: Tree::of_fields(order, &entries), has_long }
    }

    #[inline]
    pub(super) fn score(
        &self,
        order: ByHash<'_>,
        members: &Members,
        member: &[u8],
    ) -> Option<Score> {
        Some(self.find(order, members, member).1?.score)
    }

    /// Sets the score of a member, and returns its previous score.
    pub(super) fn put(
        &mut self,
        order: ByHash<'_>,
        members: &Members,
        element: ScoredElement<'_>,
    ) -> Option<Score> {
        let (mut slot, entry) = self.find(order, members, element.member);
        let known = entry.map(|entry| entry.score);
        if known == Some(element.score) {
            return known;
        }
        let needs_neighbours = self.has_long || is_long(element.member);
        let (previous, next) =
            if needs_neighbours { members.around(element) } else { (None, None) };
        if let Some(next) = next.filter(|it| it.score == element.score && is_long(it.member))
            && let (next_slot, Some(entry)) = self.find(order, members, next.member)
            && entry <= element
        {
            self.write(order, next_slot, next, Some(element));
            slot = self.find(order, members, element.member).0;
        }
        self.write(order, slot, element, previous);
        known
    }

    /// Removes a member, and returns its score.
    pub(super) fn remove(
        &mut self,
        order: ByHash<'_>,
        members: &Members,
        member: &[u8],
    ) -> Option<Score> {
        let (slot, entry) = self.find(order, members, member);
        let score = entry?.score;
        self.tree.write(order, slot, &[]);
        Some(score)
    }

    /// Runs one step of ZSCAN; see [`TableView::scan`].
    pub(super) fn scan(
        &self,
        order: ByHash<'_>,
        members: &Members,
        (cursor, count): (u64, u64),
        mut visit: impl FnMut(Ranked<'_>),
    ) -> u64 {
        TableView::of_tree(&self.tree, order.0).scan(cursor, count, |field| {
            let entry = decode(field.value);
            let member = match entry.member {
                [] => field.name,
                _ => members.first_from(entry).expect("an entry refers to a member").member,
            };
            visit(Ranked { score: entry.score, member });
        })
    }

    /// The slot of a member's entry, and its score and prefix if it exists.
    #[inline]
    fn find(
        &self,
        order: ByHash<'_>,
        members: &Members,
        member: &[u8],
    ) -> (Slot, Option<ScoredElement<'_>>) {
        let (slot, found) = match is_long(member) {
            false => self.tree.slot(order, member, |value| value.len() == SCORE_LEN),
            true => self.tree.slot(order, &order.fingerprint(member), |value| {
                value.len() > SCORE_LEN
                    && members.first_from(decode(value)).is_some_and(|it| it.member == member)
            }),
        };
        (slot, found.map(|it| decode(it.value)))
    }

    /// Writes the entry of an element that follows `previous`.
    fn write(
        &mut self,
        order: ByHash<'_>,
        slot: Slot,
        element: ScoredElement<'_>,
        previous: Option<ScoredElement<'_>>,
    ) {
        self.has_long |= is_long(element.member);
        let mut entry = Vec::with_capacity(element.member.len().min(SHORT_LEN_MAX) + 24);
        put_entry(&mut entry, order, element, previous);
        self.tree.write(order, slot, &entry);
    }
}

/// Appends the entry of an element that follows `previous`.
#[inline]
fn put_entry(
    out: &mut Vec<u8>,
    order: ByHash<'_>,
    element: ScoredElement<'_>,
    previous: Option<ScoredElement<'_>>,
) {
    let (member, score) = (element.member, &element.score.to_bytes()[..]);
    if !is_long(member) {
        return FieldElement { field: member, value: score, deadline: None }.put(out);
    }
    let prefix_len = previous.map_or(0, |it| separator(it, element).len()).max(1);
    let value = &[score, &member[..prefix_len]].concat();
    FieldElement { field: &order.fingerprint(member), value, deadline: None }.put(out);
}

fn is_long(member: &[u8]) -> bool {
    member.len() > SHORT_LEN_MAX
}

/// The score and the prefix in the value of an entry.
fn decode(value: &[u8]) -> ScoredElement<'_> {
    let (score, prefix) = value.split_first_chunk().expect("an entry starts with a score");
    ScoredElement { score: Score::from_bytes(*score), member: prefix }
}
