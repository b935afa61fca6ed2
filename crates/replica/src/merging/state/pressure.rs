//! Decides what a node does when CRDT metadata takes it over `maxmemory`.
//!
//! While all replicas keep up, metadata is dropped within about a second. Refusing writes or
//! evicting keys for it would punish every bulk load, so writes wait instead. While a replica is
//! absent the metadata is *retained*: it is compacted, and the rest counts like data.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use trefoil_clock::RegionId;
use trefoil_replication::multi_leader::mask_bit;
use trefoil_store::Keyspace;

use super::Merging;

/// Metadata that has not drained after writes waited this long counts as retained.
const WAIT_MS_MAX: u64 = 5_000;
/// Keeps a very small `maxmemory` from throttling writes to a trickle.
const ALLOWANCE_BYTES_MIN: u64 = 4 << 20;
/// Limits for deferred writes without `maxmemory`: normally, and while metadata is retained.
const DEFERRED_BYTES_MAX: u64 = 512 << 20;
const RETAINED_DEFERRED_BYTES_MAX: u64 = 16 << 20;

/// How metadata is treated while data and metadata together exceed `maxmemory`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Metadata {
    /// It is small and about to be dropped, so only data counts.
    Tolerated,
    /// It is large and about to be dropped, so writes wait.
    Draining,
    /// It can't be dropped for now, so it counts in full.
    Retained,
}

/// Shared by all workers. It only steers admission, so races between them are harmless.
#[derive(Default)]
pub struct Pressure {
    has_absent_replica: AtomicBool,
    /// One bit for each replica that lags.
    pub(crate) lagging: AtomicU64,
    /// Unix time at which writes began to wait; 0 if they don't.
    waiting_since_ms: AtomicU64,
}

impl Pressure {
    /// Classifies `metadata_bytes` for a node that is over its `maxmemory` of `limit`.
    pub fn on_excess(&self, metadata_bytes: u64, limit: u64, now_ms: u64) -> Metadata {
        if self.is_retained(now_ms) {
            return Metadata::Retained;
        }
        if metadata_bytes <= allowance(limit) {
            self.on_room(now_ms);
            return Metadata::Tolerated;
        }
        _ = self.waiting_since_ms.compare_exchange(0, now_ms, Relaxed, Relaxed);
        Metadata::Draining
    }

    /// Ends a wait. One that timed out stays in force until the metadata has drained: otherwise
    /// each eviction would be followed by another wait.
    #[inline]
    pub fn on_room(&self, now_ms: u64) {
        if self.waiting_since_ms.load(Relaxed) != 0 && !self.has_timed_out(now_ms) {
            self.waiting_since_ms.store(0, Relaxed);
        }
    }

    fn is_retained(&self, now_ms: u64) -> bool {
        self.has_absent_replica.load(Relaxed) || self.has_timed_out(now_ms)
    }

    fn has_timed_out(&self, now_ms: u64) -> bool {
        let since_ms = self.waiting_since_ms.load(Relaxed);
        since_ms != 0 && now_ms.abs_diff(since_ms) >= WAIT_MS_MAX
    }
}

/// Bytes of short-lived metadata that never delay a write.
fn allowance(limit: u64) -> u64 {
    (limit / 4).max(ALLOWANCE_BYTES_MIN)
}

impl Merging {
    /// Notices absent replicas and compacts a slice of metadata. Called several times a second.
    pub(crate) fn relieve_pressure(&self, keyspace: &Keyspace, limit: u64, wall_ms: u64) {
        let has_absent = self.map().others().any(|region| self.is_away(region, wall_ms))
            || !self.outage_reporters(keyspace, wall_ms).is_empty();
        self.pressure.has_absent_replica.store(has_absent, Relaxed);
        if limit == 0 || keyspace.metadata_memory() <= allowance(limit) {
            self.pressure.waiting_since_ms.store(0, Relaxed);
        }
        keyspace.compact_metadata(match (limit, self.pressure.is_retained(wall_ms)) {
            (0, false) => DEFERRED_BYTES_MAX,
            (0, true) => RETAINED_DEFERRED_BYTES_MAX,
            // Half, so that deferred writes alone never make a write wait.
            (_, false) => allowance(limit) / 2,
            (_, true) => 0,
        });
    }

    /// Names the replicas or links for which metadata can't be dropped, if there are any.
    pub(crate) fn retained_for(&self, keyspace: &Keyspace, wall_ms: u64) -> Option<String> {
        let lagging = self.pressure.lagging.load(Relaxed);
        let reporters = self.outage_reporters(keyspace, wall_ms);
        let named = |what: &str, is_blocking: &dyn Fn(&RegionId) -> bool| {
            let blocking = self.map().others().filter(is_blocking);
            let names: Vec<_> = blocking.map(|region| self.map().name(region)).collect();
            (!names.is_empty()).then(|| format!("{what}: {}", names.join(", ")))
        };
        named("unreachable replicas", &|region| !self.link(*region).is_up)
            .or_else(|| named("lagging replicas", &|region| lagging & mask_bit(*region) != 0))
            .or_else(|| named("replicas with a broken link", &|it| reporters.contains(it)))
    }

    /// Says why metadata can't be dropped and what the operator can do, for the `-OOM` error.
    pub fn retention_reason(&self, keyspace: &Keyspace, wall_ms: u64) -> String {
        match self.retained_for(keyspace, wall_ms) {
            Some(replicas) => format!(
                "for {replicas}. Check REPLICATION LAG, and bring them back, remove them from the \
                 cluster, or raise maxmemory."
            ),
            None => "for recent writes and unresolved conflicts. Retry, overwrite the keys in \
                     CONFLICT LIST, or raise maxmemory."
                .to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 100 << 20;

    #[test]
    fn writes_wait_for_metadata_only_for_a_limited_time() {
        let pressure = Pressure::default();
        assert_eq!(pressure.on_excess(LIMIT / 4, LIMIT, 1), Metadata::Tolerated);
        assert_eq!(pressure.on_excess(LIMIT / 2, LIMIT, 1), Metadata::Draining);
        pressure.on_room(2);
        assert_eq!(pressure.on_excess(LIMIT / 2, LIMIT, 2 * WAIT_MS_MAX), Metadata::Draining);
        pressure.on_room(3 * WAIT_MS_MAX);
        assert_eq!(pressure.on_excess(LIMIT / 2, LIMIT, 3 * WAIT_MS_MAX), Metadata::Retained);
    }
}
