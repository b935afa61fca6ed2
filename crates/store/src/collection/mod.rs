//! Collections: lists, hashes, sets and sorted sets.
//!
//! A small collection is a row of packed elements (`element`) inside its entry. A large one is a
//! tree of such rows (`tree`), shared copy-on-write with snapshots and replies. A set of up to a
//! few hundred integers is a sorted array (`integers`). All forms are read through the same views
//! and changed through the same operations, so callers need not know which form a value has.
//!
//! This module has no notion of keys, the log or locks: [`crate::txn`] changes values and logs the
//! changes.

mod algebra;
mod defrag;
pub(crate) mod element;
mod integers;
mod large;
mod lazy_free;
pub(crate) mod list;
mod score_index;
mod score_map;
pub(crate) mod sorted;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod timed;
mod tree;
mod whole;

pub use algebra::{Member, difference, intersection, union};
pub use element::{Score, split_positioned};
pub(crate) use integers::parse_integer;
pub use large::{Content, LargeCollection, SharedCollection};
pub use lazy_free::LazyFreeCounts;
pub(crate) use lazy_free::{FlushedKeys, LazyFreeQueue};
pub use list::ListView;
pub use score_map::ScoreMap;
pub use sorted::{Placed, Ranked, SortedView};
pub use table::{Field, TableView};
pub use whole::ScoredMembers;

/// A row with more bytes than this moves out of its entry and becomes a tree, unless it is a hash
/// or a set with few elements.
pub(crate) const ROW_LEN_MAX: usize = 512;

/// The direction of an iteration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// From the first element to the last.
    Forward,
    /// From the last element to the first.
    Backward,
}
