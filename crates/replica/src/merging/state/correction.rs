//! Schedules the requests with which a replica corrects its tainted keys (ADR 76).
//!
//! A peer's sample fits only if this replica has exactly the peer's records. While a request is
//! open, records of the requested partitions therefore wait until that peer is known to have them.

use std::collections::BTreeSet;

use trefoil_clock::{Dot, RegionId, Shards, SortedMap, SortedSet, VersionVector};
use trefoil_store::crdt::KeyName;

/// How long a request stays open at first, and at most if its answers come late.
const TIMEOUT_MS: u64 = 1_000;
const TIMEOUT_MS_MAX: u64 = 60_000;
/// After a failed request, the same peer waits this long, so that another one gets its turn.
const RETRY_MS: u64 = 100;

/// The state of correcting, under the merge lock.
#[derive(Default)]
pub(crate) struct Correction {
    open: Option<Request>,
    /// The last peer that was asked in vain, and when that ended.
    failed: Option<(RegionId, u64)>,
    /// The requests that have failed since one succeeded.
    failures: u32,
    late_answers: u32,
    /// When a timer first found tainted keys after the last correction, and how long ago that was.
    since_ms: Option<u64>,
    waited_ms: u64,
    /// The peers on which a key is tainted too.
    tainted_on: SortedMap<KeyName, SortedSet<RegionId>>,
}

struct Request {
    peer: RegionId,
    partitions: Shards,
    /// The records that the peer is known to have.
    limit: VersionVector,
    until_ms: u64,
}

impl Correction {
    /// Whether `peer` may be asked now.
    pub(crate) fn may_ask(&mut self, peer: RegionId, now_ms: u64) -> bool {
        self.on_timeout(now_ms);
        let rests = |(failed, at_ms): (RegionId, u64)| failed == peer && now_ms < at_ms + RETRY_MS;
        self.open.is_none() && !self.failed.is_some_and(rests)
    }

    pub(crate) fn on_asked(&mut self, peer: RegionId, partitions: Shards, now_ms: u64) {
        assert!(self.open.is_none(), "records wait for one peer's sample at a time");
        let timeout_ms = (TIMEOUT_MS << self.late_answers.min(6)).min(TIMEOUT_MS_MAX);
        let (limit, until_ms) = (VersionVector::default(), now_ms.saturating_add(timeout_ms));
        self.open = Some(Request { peer, partitions, limit, until_ms });
    }

    /// A piece of a sample has come from `peer`, so the request to it is still being answered.
    pub(crate) fn on_progress(&mut self, peer: RegionId, now_ms: u64) {
        if let Some(request) = &mut self.open
            && request.peer == peer
        {
            request.until_ms = request.until_ms.max(now_ms.saturating_add(TIMEOUT_MS));
        }
    }

    /// Called several times a second.
    pub(crate) fn on_tick(&mut self, is_tainted: bool, now_ms: u64) {
        if !is_tainted {
            *self = Correction::default();
            return;
        }
        self.waited_ms = now_ms.saturating_sub(*self.since_ms.get_or_insert(now_ms));
        self.on_timeout(now_ms);
    }

    fn on_timeout(&mut self, now_ms: u64) {
        if let Some(peer) = self.open.as_ref().filter(|it| it.until_ms <= now_ms).map(|it| it.peer)
        {
            self.on_failure(peer, now_ms);
        }
    }

    /// The open request to `peer`, if any, has led to nothing.
    pub(crate) fn on_failure(&mut self, peer: RegionId, now_ms: u64) {
        if self.open.take_if(|it| it.peer == peer).is_some() {
            self.failed = Some((peer, now_ms));
            self.failures += 1;
        }
    }

    /// A sample from `peer` has corrected this many keys.
    pub(crate) fn on_sample(&mut self, peer: RegionId, corrected: usize, now_ms: u64) {
        if corrected > 0 {
            *self = Correction::default();
        } else if self.open.as_ref().is_some_and(|it| it.peer == peer) {
            self.on_failure(peer, now_ms);
        } else {
            self.late_answers += 1;
        }
    }

    /// The link from `peer` has shown that it has these records.
    pub(crate) fn on_peer_clock(&mut self, peer: RegionId, clock: Option<&VersionVector>) {
        if let Some((request, clock)) = self.open.as_mut().filter(|it| it.peer == peer).zip(clock) {
            request.limit.join(clock);
        }
    }

    /// Whether any record may have to wait.
    pub(crate) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Whether a record that arrives from `peer` has to wait.
    #[inline]
    pub(crate) fn delays(&self, peer: RegionId, dot: Dot) -> bool {
        self.open.as_ref().is_some_and(|it| {
            it.peer != peer && it.partitions.has(dot.origin.shard()) && !it.limit.covers(dot)
        })
    }

    /// The partitions in which local writes wait. They may have spoiled the previous request.
    pub(crate) fn paused(&self) -> Shards {
        self.open.as_ref().filter(|_| self.failures > 0).map_or(Shards::NONE, |it| it.partitions)
    }

    /// Whether correcting takes so long that other replicas should run this one's commands.
    pub(crate) fn is_slow(&self) -> bool {
        self.waited_ms >= TIMEOUT_MS
    }

    /// Notes keys that are tainted on `peer` too. Returns those that are tainted on all their
    /// `copies`, if this replica is the first of them, and so the one whose state stands.
    pub(crate) fn on_tainted(
        &mut self,
        (own, peer): (RegionId, RegionId),
        keys: BTreeSet<KeyName>,
        copies: impl Fn(&KeyName) -> Vec<RegionId>,
    ) -> Vec<KeyName> {
        let is_lost = |key: &KeyName| {
            let peers = self.tainted_on.entry(key.clone()).or_default();
            peers.insert(peer);
            copies(key).iter().all(|copy| own < *copy && peers.contains(copy))
        };
        keys.into_iter().filter(is_lost).collect()
    }
}
