//! Collections: lists, hashes, sets and sorted sets.
//!
//! A small collection is a row of packed elements (`element`) inside its entry. A large one is a
//! tree of such rows (`tree`), shared copy-on-write with snapshots and replies. Both forms are read
//! through the same views and changed through the same operations, so callers need not know which
//! form a value has.
//!
//! This module has no notion of keys, the log or locks: [`crate::txn`] changes values and logs the
//! changes.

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

pub use element::{Score, split_positioned};
pub use large::{Content, LargeCollection, SharedCollection};
pub use lazy_free::LazyFreeCounts;
pub(crate) use lazy_free::{FlushedKeys, LazyFreeQueue};
pub use list::ListView;
pub use sorted::{Placed, Ranked, SortedView};
pub use table::{Field, TableView};

/// A row with more bytes than this moves out of its entry and becomes a tree.
pub(crate) const ROW_LEN_MAX: usize = 512;

/// The direction of an iteration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// From the first element to the last.
    Forward,
    /// From the last element to the first.
    Backward,
}
