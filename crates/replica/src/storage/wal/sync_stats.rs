//! How long syncs take, and how old the unsynced part of the log is.
//!
//! `fsync everysec` promises that a power loss takes at most one second of acknowledged writes.
//! Once the oldest unsynced record is that old, new writes are held until a sync completes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A monotonic clock.
pub type Clock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The measurements that the log thread publishes.
#[derive(Default)]
pub struct SyncStats {
    count: AtomicU64,
    total_ns: AtomicU64,
    last_ns: AtomicU64,
    /// The longest sync since the last query.
    longest_ns: AtomicU64,
    /// When the oldest unsynced record was written. Readers need the clock too, because the log
    /// thread may be stuck.
    unsynced_since: Mutex<Option<(Duration, Clock)>>,
    is_overdue: AtomicBool,
    holds: AtomicU64,
}

impl SyncStats {
    pub(super) fn on_synced(&self, spent: Duration) {
        let ns = spent.as_nanos() as u64;
        self.count.fetch_add(1, Relaxed);
        self.total_ns.fetch_add(ns, Relaxed);
        self.last_ns.store(ns, Relaxed);
        self.longest_ns.fetch_max(ns, Relaxed);
    }

    pub(super) fn set_unsynced_since(&self, since: Option<Duration>, clock: &Clock) {
        *self.unsynced_since.lock().unwrap_or_else(PoisonError::into_inner) =
            since.map(|since| (since, Arc::clone(clock)));
    }

    /// Returns whether this ends a hold.
    pub(super) fn set_overdue(&self, is_overdue: bool) -> bool {
        if self.is_overdue() == is_overdue {
            return false;
        }
        self.is_overdue.store(is_overdue, Relaxed);
        self.holds.fetch_add(is_overdue.into(), Relaxed);
        !is_overdue
    }

    /// Whether writes are held for a sync.
    #[inline]
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.is_overdue.load(Relaxed)
    }

    /// The age of the oldest record that a power loss would take; zero if there is none.
    #[must_use]
    pub fn unsynced_age(&self) -> Duration {
        let since = self.unsynced_since.lock().unwrap_or_else(PoisonError::into_inner);
        since.as_ref().map_or(Duration::ZERO, |(since, clock)| clock().saturating_sub(*since))
    }

    /// The number of syncs.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// The time spent in all syncs.
    #[must_use]
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.total_ns.load(Relaxed))
    }

    /// The duration of the last sync.
    #[must_use]
    pub fn last(&self) -> Duration {
        Duration::from_nanos(self.last_ns.load(Relaxed))
    }

    /// Returns and resets the longest duration. Zero if there was no sync.
    pub fn take_longest(&self) -> Duration {
        Duration::from_nanos(self.longest_ns.swap(0, Relaxed))
    }

    /// How often writes were held for a sync.
    #[must_use]
    pub fn holds(&self) -> u64 {
        self.holds.load(Relaxed)
    }
}
