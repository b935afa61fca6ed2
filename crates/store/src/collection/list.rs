//! Lists: sequences of values that are accessed by index.
//!
//! If several regions write, each value is preceded by its [position](crate::position), and the
//! values are sorted by position.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use super::Direction;
use super::element::{put_bytes, split_positioned, take_bytes};
use super::tree::{ARC_LEN, Child, Cut, Order, Splice, Tree, count, cut_in_order, walk_row};

/// Removing at least this many values detaches whole subtrees instead of editing row by row.
const DETACH_COUNT_MIN: u64 = 64;

/// The order of a list. Leaves need no bounds, because elements are found by index.
pub(super) struct InOrder;

impl Order for InOrder {
    type Bound = ();

    const IS_STRICT: bool = true;

    /// Pushes fill a leaf, so with its header it should just fit a size class.
    const LEAF_LEN_MAX: usize = 1_024 - ARC_LEN;

    #[inline(always)]
    fn element_len(row: &[u8]) -> usize {
        let mut rest = row;
        take_bytes(&mut rest);
        row.len() - rest.len()
    }

    fn bound(&self, _: &[u8], _: &[u8]) {}

    fn cut(&self, row: &[u8]) -> Option<Cut<()>> {
        cut_in_order(self, row)
    }
}

/// A read-only view of a stored list. It is valid until the transaction makes a change.
#[derive(Clone, Copy, Debug)]
pub struct ListView<'t> {
    form: Form<'t>,
    /// Each value is preceded by its position.
    is_placed: bool,
}

#[derive(Clone, Copy, Debug)]
enum Form<'t> {
    Row(&'t [u8]),
    Tree(&'t Tree<()>),
}

impl<'t> ListView<'t> {
    pub(crate) fn of_row(row: &'t [u8]) -> ListView<'t> {
        ListView { form: Form::Row(row), is_placed: false }
    }

    pub(super) fn of_tree(tree: &'t Tree<()>) -> ListView<'t> {
        ListView { form: Form::Tree(tree), is_placed: false }
    }

    /// Returns the view with `is_placed` set, which says whether values are preceded by positions.
    pub(crate) fn placed(self, is_placed: bool) -> ListView<'t> {
        ListView { is_placed, ..self }
    }

    /// The number of values. A stored list has at least one.
    #[must_use]
    pub fn len(self) -> u64 {
        match self.form {
            Form::Row(row) => count::<InOrder>(row),
            Form::Tree(tree) => tree.len(),
        }
    }

    /// Whether the list is empty. A stored list never is.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The value at an index.
    #[must_use]
    pub fn get(self, index: u64) -> Option<&'t [u8]> {
        Some(self.value_of(self.element(index)?))
    }

    /// The element at an index, including its position if it has one.
    pub(crate) fn element(self, index: u64) -> Option<&'t [u8]> {
        let mut rest = match self.form {
            Form::Row(row) => &row[offset(row, index)..],
            Form::Tree(tree) => {
                let seek = Seek::new(tree, index);
                let row = tree.row(|children| seek.pick(children));
                &row[seek.offset(row)..]
            }
        };
        (!rest.is_empty()).then(|| take_bytes(&mut rest))
    }

    fn value_of(self, element: &'t [u8]) -> &'t [u8] {
        if self.is_placed { split_positioned(element).1 } else { element }
    }

    /// The position of the value at an index.
    pub(crate) fn position(self, index: u64) -> Option<&'t [u8]> {
        Some(split_positioned(self.element(index)?).0)
    }

    /// Returns the index of the value with this position, or `Err` with the index where it belongs.
    pub(crate) fn find(self, position: &[u8]) -> Result<u64, u64> {
        let (mut low, mut high) = (0, self.len());
        // Most edits are pushes and pops, so probe the last element and then the first.
        let mut middle = high.saturating_sub(1);
        while let Some(there) = self.position(middle).filter(|_| low < high) {
            match there.cmp(position) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
            middle = if low == 0 { 0 } else { low + (high - low) / 2 };
        }
        Err(low)
    }

    /// Visits the values in `direction`, after skipping the first `skip` in that direction.
    pub fn walk(
        self,
        direction: Direction,
        skip: u64,
        mut visit: impl FnMut(&'t [u8]) -> ControlFlow<()>,
    ) {
        self.walk_elements(direction, skip, |element| visit(self.value_of(element)));
    }

    /// Like `walk`, but the elements include their positions.
    pub(crate) fn walk_elements(
        self,
        direction: Direction,
        mut skip: u64,
        mut visit: impl FnMut(&'t [u8]) -> ControlFlow<()>,
    ) {
        let mut visit = |mut element: &'t [u8]| visit(take_bytes(&mut element));
        match self.form {
            Form::Row(row) => {
                let _ = walk_row::<InOrder>(row, direction, &mut skip, &mut visit);
            }
            Form::Tree(tree) => tree.walk::<InOrder>(direction, skip, &mut visit),
        }
    }
}

impl Tree<()> {
    /// Inserts a value before `index`, or at the end if `index` is out of range.
    pub(crate) fn insert(&mut self, index: u64, value: &[u8]) {
        let mut added = Vec::with_capacity(value.len() + 5);
        put_bytes(&mut added, value);
        self.splice_at(index, |_, at| Splice { at, removed: 0, added: &added, change: 1 });
    }

    /// Replaces the value at `index`. Does nothing if `index` is out of range.
    pub(crate) fn replace(&mut self, index: u64, value: &[u8]) {
        if index >= self.len() {
            return;
        }
        let mut added = Vec::with_capacity(value.len() + 5);
        put_bytes(&mut added, value);
        self.splice_at(index, |row, at| Splice {
            at,
            removed: InOrder::element_len(&row[at..]),
            added: &added,
            change: 0,
        });
    }

    /// Removes up to `count` values from `start` on. If there are many, they are returned for lazy
    /// freeing.
    pub(crate) fn remove(&mut self, start: u64, count: u64) -> Option<Tree<()>> {
        let mut count = count.min(self.len().saturating_sub(start));
        if count == self.len() {
            return Some(std::mem::replace(self, Tree::of_row::<InOrder>(&[])));
        }
        let detached =
            if count >= DETACH_COUNT_MIN { self.detach_range(start, count) } else { None };
        count -= detached.as_ref().map_or(0, Tree::len);
        while count > 0 && start < self.len() {
            self.splice_at(start, |row, at| {
                let (mut end, mut change) = (at, 0);
                while count > 0 && end < row.len() {
                    end += InOrder::element_len(&row[end..]);
                    (count, change) = (count - 1, change - 1);
                }
                Splice { at, removed: end - at, added: &[], change }
            });
        }
        detached
    }

    /// Edits the row of the element at `index`. `edit` receives the row and the element's offset.
    fn splice_at<'a>(&mut self, index: u64, mut edit: impl FnMut(&[u8], usize) -> Splice<'a>) {
        let seek = Seek::new(self, index);
        self.splice(&InOrder, |children| seek.pick(children), |row| edit(row, seek.offset(row)));
    }
}

/// A descent to an index: the number of elements in the current node before it, and from it on.
struct Seek(Cell<(u64, u64)>);

impl Seek {
    /// An index that is out of range leads to the end of the last row.
    fn new(tree: &Tree<()>, index: u64) -> Seek {
        Seek(Cell::new((index.min(tree.len()), tree.len().saturating_sub(index))))
    }

    /// Picks a child by counting from the nearer end, so that both ends of a queue are cheap.
    #[inline]
    fn pick(&self, children: &[Child<()>]) -> usize {
        let (mut before, mut rest) = self.0.get();
        let mut at = 0;
        if before < rest {
            while before >= children[at].len {
                before -= children[at].len;
                at += 1;
            }
            rest = children[at].len - before;
        } else {
            at = children.len() - 1;
            while rest > children[at].len {
                rest -= children[at].len;
                at -= 1;
            }
            before = children[at].len - rest;
        }
        self.0.set((before, rest));
        at
    }

    /// The byte offset in the row that the descent has reached.
    fn offset(&self, row: &[u8]) -> usize {
        let (before, rest) = self.0.get();
        if rest == 0 { row.len() } else { offset(row, before) }
    }
}

/// The byte offset of the element at `index` in a row, or the row's length if there is none.
fn offset(row: &[u8], mut index: u64) -> usize {
    let mut at = 0;
    while index > 0 && at < row.len() {
        at += InOrder::element_len(&row[at..]);
        index -= 1;
    }
    at
}
