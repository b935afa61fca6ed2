//! The node's view of the allocator, and the shared state of the work that frees memory.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Node;

/// The controls of the process's allocator.
pub trait Allocator: Sync {
    /// Its name in INFO.
    fn name(&self) -> &'static str;
    /// Its current totals.
    fn stats(&self) -> AllocatorStats;
    /// Its own detailed report.
    fn report(&self) -> String;
    /// Returns all free pages to the operating system.
    fn purge(&self);
}

/// An allocator's totals in bytes. Each includes the one before it.
#[derive(Clone, Copy, Default, Debug)]
pub struct AllocatorStats {
    /// Live allocations.
    pub allocated: u64,
    /// Pages with at least one live allocation.
    pub active: u64,
    /// Also the allocator's own data, and free pages that it has not yet returned.
    pub resident: u64,
}

impl AllocatorStats {
    /// The most that defragmentation could free.
    #[must_use]
    pub fn fragmentation_bytes(self) -> u64 {
        self.active.saturating_sub(self.allocated)
    }
}

/// Shared by the workers, the defragmentation thread and the reports.
#[derive(Default)]
pub struct MemoryState {
    /// Unset in a simulation.
    pub allocator: OnceLock<&'static dyn Allocator>,
    /// The share of a core that the running defragmentation pass gets; 0 if there is none.
    pub defrag_percent: AtomicU64,
    /// Allocations that defragmentation has moved.
    pub defrag_hits: AtomicU64,
    /// Allocations that it has examined and left in place.
    pub defrag_misses: AtomicU64,
    /// A moving average of the expired share of the sampled keys, in millionths.
    expired_ppm: AtomicU64,
}

impl MemoryState {
    /// The allocator's totals, or zeros without an allocator.
    #[must_use]
    pub fn allocator_stats(&self) -> AllocatorStats {
        self.allocator.get().map(|it| it.stats()).unwrap_or_default()
    }

    /// The estimated share of the keys with a deadline that have expired and still take memory.
    #[must_use]
    pub fn expired_ratio(&self) -> f64 {
        self.expired_ppm.load(Relaxed) as f64 / 1e6
    }

    pub(crate) fn on_expiry_tick(&self, deleted: usize, looked_at: usize) {
        let ppm = (deleted.min(looked_at) * 1_000_000 / looked_at.max(1)) as u64;
        self.expired_ppm.store((self.expired_ppm.load(Relaxed) * 3 + ppm) / 4, Relaxed);
    }
}

impl Node {
    /// The bytes of data above the limit that eviction has yet to free.
    #[must_use]
    pub fn eviction_backlog(&self) -> u64 {
        match self.replica.settings.evicts() {
            true => {
                self.replica.keyspace.memory().saturating_sub(self.replica.settings.data_limit())
            }
            false => 0,
        }
    }
}
