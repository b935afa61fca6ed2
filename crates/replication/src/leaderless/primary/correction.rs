//! Schedules the requests with which a replica corrects its tainted keys (ADR 76).
//!
//! Two replicas with equal version vectors have the same records and the same lineages. A key that
//! is not tainted on one of them therefore has the state that it should have on the other.
//!
//! So a peer's sample fits only if this replica has exactly the peer's records. While a request is
//! open, records of the requested partitions wait until that peer is known to have them.

use std::collections::BTreeSet;

use trefoil_clock::{Dot, RegionId, Shards, SortedMap, VersionVector};
use trefoil_store::crdt::{KeyName, WriteList};

/// How long a request stays open at first, and at most if its answers come late.
const TIMEOUT_MS: u64 = 1_000;
const TIMEOUT_MS_MAX: u64 = 60_000;
/// After a failed request, the same peer waits this long, so that another one gets its turn.
const RETRY_MS: u64 = 100;

/// The requests of one replica.
#[derive(Clone, Default)]
pub struct Correction {
    open: Option<Request>,
    /// The last peer that was asked in vain, and when that ended.
    failed: Option<(RegionId, u64)>,
    /// The requests that have failed since one succeeded.
    failures: u32,
    /// How often an answer has come after its request had timed out, and whether the last one has.
    late_answers: u32,
    is_answer_late: bool,
    /// When a timer first found tainted keys after the last correction, and how long ago that was.
    since_ms: Option<u64>,
    waited_ms: u64,
    answers: SortedMap<RegionId, Answers>,
}

/// What a peer has said under the current lineages and members.
#[derive(Clone, Default)]
struct Answers {
    /// The keys that are tainted there too.
    tainted: BTreeSet<KeyName>,
    /// The next request names later keys, so that such keys do not hold up the others.
    cursor: Option<KeyName>,
}

#[derive(Clone)]
struct Request {
    peer: RegionId,
    partitions: Shards,
    /// The records that the peer is known to have.
    limit: VersionVector,
    until_ms: u64,
}

impl Correction {
    /// Whether `peer` may be asked now.
    pub fn may_ask(&mut self, peer: RegionId, now_ms: u64) -> bool {
        self.on_timeout(now_ms);
        let rests = |(failed, at_ms): (RegionId, u64)| failed == peer && now_ms < at_ms + RETRY_MS;
        self.open.is_none() && !self.failed.is_some_and(rests)
    }

    /// The keys of `partitions` to request from `peer`, at most `max`.
    pub fn next_keys(
        &mut self,
        peer: RegionId,
        partitions: Shards,
        list: &WriteList,
        max: usize,
    ) -> Vec<KeyName> {
        let cursor = &mut self.answers.entry(peer).or_default().cursor;
        let keys = list.tainted_after(partitions, cursor.as_ref(), max);
        if keys.is_empty() && cursor.take().is_some() {
            return list.tainted_after(partitions, None, max);
        }
        keys
    }

    /// A request for keys of `partitions` was sent.
    pub fn on_asked(
        &mut self,
        peer: RegionId,
        partitions: Shards,
        peer_clock: &VersionVector,
        now_ms: u64,
    ) {
        assert!(self.open.is_none(), "records wait for one peer's sample at a time");
        self.late_answers += u32::from(std::mem::take(&mut self.is_answer_late));
        let timeout_ms = (TIMEOUT_MS << self.late_answers.min(6)).min(TIMEOUT_MS_MAX);
        let (limit, until_ms) = (peer_clock.clone(), now_ms.saturating_add(timeout_ms));
        self.open = Some(Request { peer, partitions, limit, until_ms });
    }

    /// A piece of a sample has come from `peer`, so the request to it is still being answered.
    pub fn on_progress(&mut self, peer: RegionId, now_ms: u64) {
        if let Some(request) = &mut self.open
            && request.peer == peer
        {
            request.until_ms = request.until_ms.max(now_ms.saturating_add(TIMEOUT_MS));
        }
    }

    /// A piece from `peer`, which was sampled at `clock`, does not fit this replica's records.
    pub fn on_unfit_piece(&mut self, peer: RegionId, clock: &VersionVector, now_ms: u64) {
        let answers =
            |it: &Request| it.peer == peer && clock.includes_within(&it.limit, it.partitions);
        if self.open.as_ref().is_some_and(answers) {
            // The next request need not wait for the other pieces, and makes the peer drop them.
            self.on_failure(peer, now_ms);
        } else {
            self.is_answer_late = true;
        }
    }

    /// Called several times a second.
    pub fn on_tick(&mut self, is_tainted: bool, now_ms: u64) {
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
    pub fn on_failure(&mut self, peer: RegionId, now_ms: u64) {
        if self.open.take_if(|it| it.peer == peer).is_some() {
            self.failed = Some((peer, now_ms));
            self.failures += 1;
        }
    }

    /// A sample from `peer` has corrected this many keys.
    pub fn on_sample(&mut self, peer: RegionId, corrected: usize, now_ms: u64) {
        if corrected > 0 {
            let answers = std::mem::take(&mut self.answers);
            *self = Correction { answers, ..Correction::default() };
        } else if self.open.as_ref().is_some_and(|it| it.peer == peer) {
            self.on_failure(peer, now_ms);
        } else {
            self.is_answer_late = true;
        }
    }

    /// The link from `peer` has shown that it has these records.
    pub(super) fn on_peer_clock(&mut self, peer: RegionId, clock: &VersionVector) {
        if let Some(request) = self.open.as_mut().filter(|it| it.peer == peer) {
            request.limit.join(clock);
        }
    }

    /// A key that was tainted on a peer may be clean there now.
    pub(in crate::leaderless) fn forget_answers(&mut self) {
        self.answers.clear();
    }

    /// Whether a record that arrives from `peer` has to wait.
    #[must_use]
    pub fn delays(&self, peer: RegionId, dot: Dot) -> bool {
        self.open.as_ref().is_some_and(|it| {
            it.peer != peer && it.partitions.has(dot.origin.shard()) && !it.limit.covers(dot)
        })
    }

    /// The partitions in which local writes wait. They may have spoiled the previous request.
    #[must_use]
    pub fn paused(&self) -> Shards {
        self.open.as_ref().filter(|_| self.failures > 0).map_or(Shards::NONE, |it| it.partitions)
    }

    /// Whether correcting takes so long that other replicas should run this one's commands.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.waited_ms >= TIMEOUT_MS
    }

    /// Notes keys that are tainted on `peer` too. Returns those for which no clean copy is left, if
    /// this replica is the one whose state stands.
    ///
    /// That takes an answer from all other `copies`, even from one that is away: it may be the
    /// primary that has voided the record. Only the lowest id decides, so that the others take its
    /// state and the replicas converge.
    pub fn on_tainted(
        &mut self,
        (own, peer): (RegionId, RegionId),
        keys: BTreeSet<KeyName>,
        copies: impl Fn(&KeyName) -> Vec<RegionId>,
    ) -> Vec<KeyName> {
        let answers = self.answers.entry(peer).or_default();
        if let Some(last) = keys.last() {
            answers.cursor = Some(last.clone());
        }
        answers.tainted.extend(keys.iter().cloned());
        let is_tainted_on = |copy, key: &KeyName| {
            self.answers.get(&copy).is_some_and(|it| it.tainted.contains(key))
        };
        let is_lost =
            |key: &KeyName| copies(key).into_iter().all(|it| own < it && is_tainted_on(it, key));
        keys.into_iter().filter(is_lost).collect()
    }
}
