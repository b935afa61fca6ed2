//! The session clock behind read-your-writes and monotonic reads.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use trefoil_clock::Position;

/// The latest log position that any connection of a session has observed.
#[derive(Default, Debug)]
pub struct Clock {
    seen: Mutex<Position>,
    /// The registry's lookup count at the last use, for LRU eviction.
    pub(super) used: AtomicU64,
}

impl Clock {
    /// The newest record that the session wrote or read through this node.
    #[must_use]
    pub fn seen(&self) -> Position {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances the clock to a record that the session wrote or read.
    pub fn raise(&self, to: Position) {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        *seen = (*seen).max(to);
    }

    pub(super) fn touch(&self, question: u64) {
        self.used.store(question, Relaxed);
    }
}
