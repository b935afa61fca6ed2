//! The limits on memory that commands check before they allocate much.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::Keyspace;

/// A node's limits, which its detached keyspaces share.
pub(super) struct MemoryLimits {
    headroom: AtomicU64,
    /// `maxmemory`, or 0.
    data_max: AtomicU64,
    evicts: AtomicBool,
}

impl Default for MemoryLimits {
    fn default() -> MemoryLimits {
        let (data_max, evicts) = Default::default();
        MemoryLimits { headroom: AtomicU64::new(u64::MAX), data_max, evicts }
    }
}

impl Keyspace {
    /// The bytes that an operation may still allocate, or `u64::MAX` if no limit is known.
    ///
    /// A client's command that needs a large multiple of its input checks this before it starts.
    /// Replicated and recovered writes are never refused.
    #[inline]
    #[must_use]
    pub fn headroom(&self) -> u64 {
        self.limits.headroom.load(Relaxed)
    }

    /// Sets [`Keyspace::headroom`] to what the server has measured.
    pub fn set_headroom(&self, bytes: u64) {
        self.limits.headroom.store(bytes, Relaxed);
    }

    /// Sets `maxmemory`, which is 0 for none, and whether keys are evicted to keep it.
    pub fn set_data_limit(&self, bytes: u64, evicts: bool) {
        self.limits.data_max.store(bytes, Relaxed);
        self.limits.evicts.store(evicts, Relaxed);
    }

    #[inline]
    pub(crate) fn has_memory_limit(&self) -> bool {
        self.headroom() < u64::MAX || self.limits.data_max.load(Relaxed) != 0
    }

    /// Takes bytes out of the headroom until the next measurement, so that concurrent and pipelined
    /// commands cannot all count on them. If too few are left, it returns their number.
    pub(crate) fn take_headroom(&self, bytes: u64) -> Result<(), u64> {
        // A headroom of 0 would refuse small writes too, and only a measurement may do that.
        let take =
            |left: u64| (left > bytes).then(|| if left == u64::MAX { left } else { left - bytes });
        self.limits.headroom.try_update(Relaxed, Relaxed, take).map(drop)
    }

    /// The bytes by which one command may increase the data. If `may_exceed` is set, the data may
    /// reach twice `maxmemory`.
    pub(crate) fn data_room(&self, may_exceed: bool) -> u64 {
        let used = || self.outer_memory.unwrap_or_else(|| self.memory());
        match self.limits.data_max.load(Relaxed) {
            0 => u64::MAX,
            max if may_exceed => max.saturating_mul(2).saturating_sub(used()).min(max),
            max if self.limits.evicts.load(Relaxed) => max,
            max => max.saturating_sub(used()),
        }
    }

    /// Puts the private keyspace of a long command under this one's limits.
    pub(super) fn share_limits(&self, detached: &mut Keyspace) {
        detached.limits = Arc::clone(&self.limits);
        detached.outer_memory = Some(self.memory());
    }
}
