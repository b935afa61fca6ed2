//! The stored state of the changes feed: cursors, and the slots that keep them in the catalog.
//!
//! The formats are in docs/formats/changes.md. [`crate::feed::changes`] reads the feed.

mod checkpoint;
mod cursor;
mod searches;
mod slot;
#[cfg(test)]
mod tests;

pub use checkpoint::Checkpoint;
pub(crate) use cursor::{Causal, Part, RecordTime, fold_id};
pub use cursor::{Cursor, Place};
pub(crate) use searches::{Goal, Search};
pub(crate) use slot::{Finding, Reach, SlotCache};
pub use slot::{Slot, SlotPositions, SlotState, SlotStatus, Target};
