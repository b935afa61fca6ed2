//! Limits which expired keys a replica may delete in a read or in the background scan.
//!
//! A deadline that has passed here may have been extended on another replica. The replication layer
//! determines the time up to which no such renewal can be missing, and publishes it here for the
//! workers. A key with a later deadline is only hidden.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use trefoil_clock::{Lsn, SHARDS, ShardId};

use crate::sync::{Mutex, lock};

/// Bounds the expired keys that a replica keeps while its links lag permanently.
const LATE_PERIOD_MS: u64 = 10_000;

/// The limit on expiry in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExpiryLimit {
    /// This replica has every acknowledged renewal from before this time, in Unix milliseconds.
    pub confirmed_ms: u64,
    /// The end of the log when this replica was cut off from the others. Keys written later expire
    /// without confirmation, which bounds the memory that expired keys can take.
    pub cut_off_at: Option<Lsn>,
}

impl ExpiryLimit {
    /// Every deadline counts as soon as it has passed.
    pub const NONE: ExpiryLimit = ExpiryLimit { confirmed_ms: u64::MAX, cut_off_at: None };
}

/// The limits of all partitions, and the workers' demand for newer ones.
pub struct ExpiryLimits {
    /// By partition, [`ExpiryLimit::confirmed_ms`] and [`ExpiryLimit::cut_off_at`] (or `u64::MAX`).
    partitions: [[AtomicU64; 2]; SHARDS as usize + 1],
    late: Mutex<LateMerges>,
    is_wanted: AtomicBool,
}

/// The part of the log in which this replica was catching up, during the last two periods. Renewals
/// of the keys written there may still be on the way, so those keys need a confirmation.
#[derive(Default)]
struct LateMerges {
    first: Lsn,
    last: Lsn,
    /// Where and when the current period began.
    period_first: Lsn,
    period_start_ms: u64,
}

impl LateMerges {
    fn contains(&self, version: u64) -> bool {
        (self.first..=self.last).contains(&Lsn(version))
    }
}

impl Default for ExpiryLimits {
    fn default() -> ExpiryLimits {
        ExpiryLimits {
            partitions: [const { [const { AtomicU64::new(u64::MAX) }; 2] }; _],
            late: Mutex::default(),
            is_wanted: AtomicBool::new(false),
        }
    }
}

impl ExpiryLimits {
    /// Publishes a partition's limit.
    pub fn set(&self, partition: ShardId, limit: ExpiryLimit) {
        let [confirmed_ms, cut_off_at] = &self.partitions[partition.0 as usize];
        confirmed_ms.store(limit.confirmed_ms, Relaxed);
        cut_off_at.store(limit.cut_off_at.map_or(u64::MAX, |lsn| lsn.0), Relaxed);
    }

    /// The latest deadline at which a key of `partition`, last changed by record `version`, may be
    /// deleted.
    pub(crate) fn confirmed_ms(&self, partition: ShardId, version: u64) -> u64 {
        let [confirmed_ms, cut_off_at] = &self.partitions[partition.0 as usize];
        let is_new = version > cut_off_at.load(Relaxed) && !lock(&self.late).contains(version);
        if is_new { u64::MAX } else { confirmed_ms.load(Relaxed) }
    }

    /// Notes that record `lsn` merged writes that are not recent.
    pub(crate) fn on_late_merge(&self, lsn: Lsn, now_ms: u64) {
        let mut late = lock(&self.late);
        if now_ms.abs_diff(late.period_start_ms) >= LATE_PERIOD_MS {
            late.first = late.period_first;
            late.period_first = lsn;
            late.period_start_ms = now_ms;
        }
        late.last = lsn;
    }

    pub(crate) fn on_expired_key(&self) {
        self.is_wanted.store(true, Relaxed);
    }

    /// Returns whether a worker has found an expired key since the last call.
    pub fn take_demand(&self) -> bool {
        self.is_wanted.swap(false, Relaxed)
    }
}
