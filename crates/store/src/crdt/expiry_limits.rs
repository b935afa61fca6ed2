//! Which expired keys a replica may delete in the background.
//!
//! A deadline that has passed here may have been extended elsewhere. The replication layer finds out
//! up to which time that can't be so, and publishes it here for the workers. Until then, an expired
//! key is only hidden.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use trefoil_clock::{Lsn, SHARDS, ShardId};

/// The limit on background expiry in one shard.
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

    /// The latest deadline at which a key with this version may be deleted.
    pub(crate) fn for_version(self, version: u64) -> u64 {
        if self.cut_off_at.is_some_and(|lsn| version > lsn.0) {
            u64::MAX
        } else {
            self.confirmed_ms
        }
    }
}

/// The limits of all shards, and the workers' demand for newer ones.
pub struct ExpiryLimits {
    /// By shard, [`ExpiryLimit::confirmed_ms`] and [`ExpiryLimit::cut_off_at`] (or `u64::MAX`).
    shards: [[AtomicU64; 2]; SHARDS as usize + 1],
    /// The last record that merged old writes. Their renewals may still be on the way.
    last_late_merge: AtomicU64,
    is_wanted: AtomicBool,
    is_reversible: AtomicBool,
}

impl Default for ExpiryLimits {
    fn default() -> ExpiryLimits {
        ExpiryLimits {
            shards: [const { [const { AtomicU64::new(u64::MAX) }; 2] }; _],
            last_late_merge: AtomicU64::new(0),
            is_wanted: AtomicBool::new(false),
            is_reversible: AtomicBool::new(false),
        }
    }
}

impl ExpiryLimits {
    /// Publishes a shard's limit.
    pub fn set(&self, shard: ShardId, limit: ExpiryLimit) {
        let [confirmed_ms, cut_off_at] = &self.shards[shard.0 as usize];
        confirmed_ms.store(limit.confirmed_ms, Relaxed);
        cut_off_at.store(limit.cut_off_at.map_or(u64::MAX, |lsn| lsn.0), Relaxed);
    }

    pub(crate) fn get(&self, shard: ShardId) -> ExpiryLimit {
        let [confirmed_ms, cut_off_at] =
            self.shards[shard.0 as usize].each_ref().map(|it| it.load(Relaxed));
        let cut_off_at = cut_off_at.max(self.last_late_merge.load(Relaxed));
        ExpiryLimit { confirmed_ms, cut_off_at: (cut_off_at < u64::MAX).then_some(Lsn(cut_off_at)) }
    }

    pub(crate) fn on_late_merge(&self, lsn: Lsn) {
        self.last_late_merge.store(lsn.0, Relaxed);
    }

    pub(crate) fn on_expired_key(&self) {
        self.is_wanted.store(true, Relaxed);
    }

    /// Returns whether a worker has found an expired key since the last call.
    pub fn take_demand(&self) -> bool {
        self.is_wanted.swap(false, Relaxed)
    }

    /// Makes expiries log that a concurrent renewal may reverse them. Release 0.2.0 can't read that.
    pub fn set_reversible(&self, is_reversible: bool) {
        self.is_reversible.store(is_reversible, Relaxed);
    }

    pub(crate) fn is_reversible(&self) -> bool {
        self.is_reversible.load(Relaxed)
    }
}
