//! Quorums in which some replicas may have lost records that they had acknowledged.
//!
//! Quorum overlap is worthless if the shared replica has forgotten the write. A replica is
//! therefore *in doubt* in a partition from a possible loss until every other copy of the partition
//! has answered one of its read barriers. Its messages name these partitions.
//!
//! A read barrier or a primary's majority needs either enough replicas that are not in doubt, or
//! all copies, which together have every surviving write. Read leases always come from all copies.
//! Acknowledgements of plain writes count as usual, because they concern only new records.
//!
//! Invariant: a barrier response that names no doubt in a partition follows the records that ended
//! it.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::{Lsn, RegionId, ShardId, Shards};

use super::level::{LOCAL, Quorums};
use super::watermarks::{PeerMarks, Reached, Watermarks};

/// The read barrier through which this replica catches up with all other copies.
#[derive(Default)]
pub(super) struct CatchUp {
    barrier: Option<u64>,
    /// The local log position of the newest merged response.
    merged: Lsn,
    /// The local log has everything that was recovered once it reaches this record.
    pub(super) recovered_at: Lsn,
}

impl CatchUp {
    /// Discards the responses so far, because the epoch or the set of copies has changed.
    pub(super) fn restart(&mut self) {
        self.barrier = None;
    }

    /// Requests the barrier if one is needed. Its size is 1, so that it never delays the next one.
    pub(super) fn request(&mut self, marks: &Watermarks) {
        if self.barrier.is_none() && marks.is_catching_up() {
            self.barrier = Some(marks.barriers.request(1, Shards::COMMON).0);
        }
    }

    pub(super) fn on_merged(&mut self, merged: Lsn) {
        self.merged = self.merged.max(merged);
    }

    /// The peers that have yet to answer.
    pub(super) fn awaited<'m>(&self, marks: &'m Watermarks) -> impl Iterator<Item = &'m PeerMarks> {
        let barrier = self.barrier.unwrap_or(u64::MAX);
        marks.peers().filter(move |peer| peer.answered() < barrier)
    }

    /// Ends the doubt in the partitions whose copies have all answered. Returns whether there were
    /// any.
    pub(super) fn poll(&mut self, marks: &Watermarks) -> bool {
        if !marks.is_catching_up() {
            return false;
        }
        let without_its = |partitions: Shards, peer| partitions.without(marks.may_hold(peer));
        let complete = self.awaited(marks).fold(marks.lagging.get(), without_its);
        if complete.is_empty() {
            return false;
        }
        self.recovered_at = self.merged;
        marks.doubts.remove(complete);
        marks.lagging.remove(complete);
        true
    }
}

impl Watermarks {
    /// The partitions in which this replica does not count. Sloppy quorums need no overlap.
    #[must_use]
    pub fn doubts(&self) -> Shards {
        if self.is_sloppy.load(Relaxed) { Shards::NONE } else { self.doubts.get() }
    }

    /// Publishes whether quorums are sloppy.
    pub fn set_sloppy(&self, is_sloppy: bool) {
        self.is_sloppy.store(is_sloppy && self.replication_factor().is_some(), Relaxed);
    }

    /// Publishes whether every partition is known to be stored only on its assigned replicas.
    pub fn set_placed(&self, is_placed: bool) {
        self.is_placed.store(is_placed, SeqCst);
    }

    pub(super) fn is_catching_up(&self) -> bool {
        !self.lagging.get().is_empty()
    }

    /// The partitions in which this replica or a reachable peer is in doubt.
    pub(super) fn partitions_with_doubts(&self) -> Shards {
        let up = self.peers().filter(|peer| peer.is_up());
        up.fold(self.doubts(), |partitions, peer| partitions.with(peer.doubts.get()))
    }

    /// The number of reachable replicas that are in doubt, including this node.
    pub(super) fn count_doubtful(&self, replicas: usize, partition: ShardId) -> usize {
        let up = self.counted_peers(replicas, partition).filter(|peer| peer.is_up());
        let is_own = self.doubts().among(self.served().with(Shards::COMMON)).has(partition);
        up.filter(|peer| peer.doubts.get().has(partition)).count() + usize::from(is_own)
    }

    /// An upper bound on the partitions of which a peer has a copy, even if it has never been
    /// reached.
    fn may_hold(&self, peer: &PeerMarks) -> Shards {
        match self.is_placed.load(SeqCst) {
            true => peer.stores.get().with(peer.assigned.get()),
            false => Shards::ALL,
        }
    }

    /// The peers that may have a copy of `partition`, within this zone for a zone-local quorum.
    pub(super) fn other_copies(
        &self,
        replicas: usize,
        partition: ShardId,
    ) -> impl Iterator<Item = &PeerMarks> {
        let counts = move |peer: &&PeerMarks| replicas != usize::from(LOCAL) || peer.is_near();
        self.peers().filter(counts).filter(move |peer| self.may_hold(peer).has(partition))
    }

    /// The quorums that a command on `partitions` needs now.
    ///
    /// With `r 1`, a read relies on this replica having taken part in every write. That is not so
    /// while it is in doubt, has just joined, or serves a partition that is moving.
    #[inline]
    #[must_use]
    pub fn effective(&self, quorums: Quorums, partitions: Shards) -> Quorums {
        let may_be_stale =
            |partition| self.lagging.get().has(partition) || self.surplus(partition) > 0;
        let needs_barrier = quorums.reads == 1
            && (2..LOCAL).contains(&quorums.writes)
            && !self.is_sloppy.load(Relaxed)
            && partitions.iter().any(may_be_stale);
        if needs_barrier { Quorums { reads: 2, ..quorums } } else { quorums }
    }

    /// The newest barrier that `peer` has answered, or 0 if it was in doubt in a data partition.
    #[must_use]
    pub fn answered_intact_by(&self, peer: RegionId) -> u64 {
        let answered = self.answered_by(peer);
        let is_intact = |it: &PeerMarks| it.response_doubts.get().among(Shards::DATA).is_empty();
        if self.peer(peer).is_some_and(is_intact) { answered } else { 0 }
    }

    /// [`Watermarks::quorum_value`] for values from barrier responses, under this module's rule.
    pub(super) fn intact_responses(
        &self,
        replicas: usize,
        partitions: Shards,
        of: impl Fn(&PeerMarks) -> Reached,
    ) -> u64 {
        self.value_despite(|peer| peer.response_doubts.get(), replicas, partitions, of)
    }

    /// The same for values from message headers.
    pub(super) fn intact_value(
        &self,
        replicas: usize,
        partitions: Shards,
        of: impl Fn(&PeerMarks) -> Reached,
    ) -> u64 {
        self.value_despite(|peer| peer.doubts.get(), replicas, partitions, of)
    }

    fn value_despite(
        &self,
        doubts_of: impl Fn(&PeerMarks) -> Shards,
        replicas: usize,
        partitions: Shards,
        of: impl Fn(&PeerMarks) -> Reached,
    ) -> u64 {
        // Read first: the core publishes a peer's doubts before the value to which they apply.
        let plain = self.quorum_value(replicas, partitions, &of);
        if replicas <= 1 {
            return plain;
        }
        let own = self.doubts();
        let doubtful = self.peers().fold(own, |all, peer| all.with(doubts_of(peer)));
        let of_partition = |partition| {
            let others = self.others_needed(replicas, partition) + usize::from(own.has(partition));
            let if_intact = |peer: &PeerMarks| {
                of(peer).of(partition).filter(|_| !doubts_of(peer).has(partition))
            };
            let all = self
                .other_copies(replicas, partition)
                .map(|peer| of(peer).of(partition).unwrap_or(0));
            self.reached_by(others, replicas, partition, if_intact)
                .max(all.min().unwrap_or(u64::MAX))
        };
        partitions.among(doubtful).iter().map(of_partition).fold(plain, u64::min)
    }
}
