//! Values of many elements: lists, hashes, sets, sorted sets.
//!
//! A small one is a row of packed elements (`element`) within its entry. A large one is a tree of such
//! rows (`tree`), shared copy-on-write with snapshots and replies. Both forms are read through the same
//! views and changed through the same operations; which form a value has is nobody's business outside.
//!
//! It knows no key, no log and no lock: [`crate::txn`] changes values and logs what was changed.

mod defrag;
pub(crate) mod element;
mod large;
mod lazy_free;
pub(crate) mod list;
pub(crate) mod sorted;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod timed;
mod tree;

pub use element::{Score, split_placed};
pub use large::{Content, LargeCollection, SharedCollection};
pub use lazy_free::LazyFreeCounts;
pub(crate) use lazy_free::{FlushedKeys, LazyFreeQueue};
pub use list::ListView;
pub use sorted::{Placed, Ranked, SortedView};
pub use table::{Field, TableView};

/// A row of elements longer than this leaves its entry and becomes a tree.
pub(crate) const ROW_LEN_MAX: usize = 512;

/// From which end a walk goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// From the first element on.
    Forward,
    /// From the last element back.
    Backward,
}
