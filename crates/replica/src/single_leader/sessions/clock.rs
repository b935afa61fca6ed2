//! The session clock behind read-your-writes and monotonic reads.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use trefoil_replication::single_leader::Observed;

use crate::sync::lock;

/// The log positions that the connections of a session have observed.
#[derive(Default, Debug)]
pub struct Clock {
    observed: Mutex<Observed>,
    /// The registry's lookup count at the last use, for LRU eviction.
    pub(super) used: AtomicU64,
}

impl Clock {
    /// The records that the session wrote or read through this node. Other connections wait for
    /// them, so add only positions that are known to exist.
    pub fn observed(&self) -> MutexGuard<'_, Observed> {
        lock(&self.observed)
    }

    pub(super) fn touch(&self, lookup: u64) {
        self.used.store(lookup, Relaxed);
    }
}
