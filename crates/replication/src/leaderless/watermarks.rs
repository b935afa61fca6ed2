//! The quorum state that workers read for every command, without a lock.
//!
//! The [`Quorum`](super::Quorum) core publishes each peer's progress here. Workers write only their
//! demand: barrier requests, the write levels in use, and the partitions that they read or write.
//! Every possible peer has a fixed slot, so a membership change allocates nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

use trefoil_clock::{Lsn, RegionId, ShardId, Shards};
use trefoil_store::crdt::LastWrites;

use super::level::{LOCAL, Quorums, bit, numbers, quorum};
use super::read_barrier::ReadBarriers;
use super::read_lease::{LeaseDemand, PeerLeases};
use crate::multi_leader::IDS_MAX;

/// A set of partitions that threads share.
#[derive(Default)]
pub(super) struct AtomicPartitions(AtomicU64);

impl AtomicPartitions {
    #[inline]
    pub(super) fn get(&self) -> Shards {
        Shards::of_bits(self.0.load(Ordering::SeqCst))
    }

    pub(super) fn set(&self, partitions: Shards) {
        self.0.store(partitions.bits(), Ordering::SeqCst);
    }

    pub(super) fn add(&self, partitions: Shards) {
        self.0.fetch_or(partitions.bits(), Ordering::SeqCst);
    }

    pub(super) fn remove(&self, partitions: Shards) {
        self.0.fetch_and(!partitions.bits(), Ordering::SeqCst);
    }
}

/// The published progress of all peers. Quorum sizes always include this node.
#[derive(Default)]
pub struct Watermarks {
    pub(super) own: RegionId,
    /// Indexed by member id.
    pub(super) slots: Box<[PeerMarks]>,
    /// The number of ids assigned so far.
    pub(super) assigned: AtomicUsize,
    /// The number of active peers that are not new.
    pub(super) counted: AtomicUsize,
    /// The replication factor; 0 if every node stores everything.
    pub(super) n: AtomicUsize,
    served: AtomicPartitions,
    /// Partitions handed over to other replicas, which have all local writes to them. None is
    /// served.
    dropped: AtomicPartitions,
    /// The partitions in which this replica may have lost acknowledged records.
    pub(super) doubts: AtomicPartitions,
    /// The partitions in which it has yet to catch up with all other copies. Includes `doubts`.
    pub(super) lagging: AtomicPartitions,
    pub(super) is_sloppy: AtomicBool,
    /// No membership change is moving partitions.
    pub(super) is_placed: AtomicBool,
    pub(super) barriers: ReadBarriers,
    pub(super) lease_demand: LeaseDemand,
    /// A bit for each write level that has been used.
    write_levels: AtomicU64,
    pub(super) releases: AtomicU64,
    pub(super) step_downs: Arc<AtomicU64>,
    /// A peer has requested acknowledgements.
    pub(super) is_awaited: AtomicBool,
    /// The newest read barrier that a command has given up waiting for, and that command's
    /// partitions.
    late_barrier: AtomicU64,
    late_partitions: AtomicPartitions,
}

/// The published progress of one peer.
#[derive(Default)]
pub(super) struct PeerMarks {
    pub(super) id: RegionId,
    /// The slot belongs to a current peer.
    pub(super) is_active: AtomicBool,
    /// The peer is in this node's zone.
    pub(super) is_near: AtomicBool,
    pub(super) is_up: AtomicBool,
    /// The peer has just joined, and does not enlarge quorums until it first connects.
    pub(super) is_new: AtomicBool,
    /// The data partitions that the placement assigns to the peer.
    pub(super) assigned: AtomicPartitions,
    pub(super) serves: AtomicPartitions,
    /// The partitions that it serves or keeps hints for, and in whose quorums it counts.
    pub(super) stores: AtomicPartitions,
    /// It does not serve all its assigned partitions yet, so transfers may delay its responses.
    pub(super) is_importing: AtomicBool,
    /// By its own report, it cannot run writes.
    pub(super) is_stalled: AtomicBool,
    /// An upper bound on the partitions that it may serve now or soon.
    pub(super) may_serve: AtomicPartitions,
    /// The partitions to which `match_lsn` applies.
    pub(super) subscribed: AtomicPartitions,
    /// The peer has logged the local log up to here.
    pub(super) match_lsn: AtomicU64,
    /// The newest barrier whose response has been merged with all its dependencies.
    pub(super) answered: AtomicU64,
    /// The partitions in which the peer was in doubt when it sent its newest message.
    pub(super) doubts: AtomicPartitions,
    /// The same for its newest merged barrier response.
    pub(super) response_doubts: AtomicPartitions,
    pub(super) leases: PeerLeases,
}

/// A position or a barrier that a peer has reached, and the partitions in which that counts.
#[derive(Clone, Copy, Default)]
pub(super) struct Reached {
    value: u64,
    partitions: Shards,
}

impl Reached {
    pub(super) fn everywhere(value: u64) -> Reached {
        Reached { value, partitions: Shards::ALL }
    }

    pub(super) fn of(self, partition: ShardId) -> Option<u64> {
        self.partitions.has(partition).then_some(self.value)
    }

    pub(super) fn except(self, partitions: Shards) -> Reached {
        Reached { partitions: self.partitions.without(partitions), ..self }
    }

    /// The value that holds in all of `partitions`.
    pub(super) fn throughout(self, partitions: Shards) -> Option<u64> {
        self.partitions.includes(partitions).then_some(self.value)
    }

    fn at_least(self, value: u64) -> Shards {
        if self.value >= value { self.partitions } else { Shards::NONE }
    }
}

impl PeerMarks {
    /// The match LSN.
    pub(super) fn acknowledged(&self) -> Reached {
        // Read in this order: the core resets the LSN before it widens the subscription.
        let partitions = self.subscribed.get();
        Reached { value: self.match_lsn.load(Ordering::Acquire), partitions }
    }

    /// The match LSN, if it applies to `partition`.
    pub(super) fn held(&self, partition: ShardId) -> Option<u64> {
        self.acknowledged().of(partition)
    }

    pub(super) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Acquire)
    }

    pub(super) fn is_near(&self) -> bool {
        self.is_near.load(Ordering::Relaxed)
    }

    pub(super) fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Acquire)
    }

    /// Whether quorums have grown to include it.
    pub(super) fn is_counted(&self) -> bool {
        !self.is_new.load(Ordering::Acquire)
    }
}

impl Watermarks {
    pub(super) fn new(own: RegionId) -> Watermarks {
        let slot = |id| PeerMarks { id: RegionId(id), ..PeerMarks::default() };
        let slots = (0..IDS_MAX as u32).map(slot).collect();
        let watermarks = Watermarks { own, slots, ..Watermarks::default() };
        watermarks.set_served(Shards::COMMON);
        watermarks
    }

    /// A counter that changes whenever a term of this node stops being active.
    #[inline]
    #[must_use]
    pub fn step_downs(&self) -> u64 {
        self.step_downs.load(Ordering::Acquire)
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &PeerMarks> {
        let slots = &self.slots[..self.assigned.load(Ordering::Acquire)];
        slots.iter().filter(|it| it.is_active.load(Ordering::Acquire))
    }

    pub(super) fn peer(&self, id: RegionId) -> Option<&PeerMarks> {
        self.slots.get(id.0 as usize).filter(|it| it.is_active.load(Ordering::Acquire))
    }

    /// The replication factor `n`, if the data is partitioned.
    #[inline]
    #[must_use]
    pub fn replication_factor(&self) -> Option<usize> {
        Some(self.n.load(Ordering::Relaxed)).filter(|n| *n > 0)
    }

    /// The number of replicas of a key once all new peers have connected.
    pub(super) fn replicas_max(&self) -> usize {
        self.replication_factor().unwrap_or_else(|| self.peers().count() + 1)
    }

    /// The number of replicas of each key.
    #[inline]
    #[must_use]
    pub fn replicas(&self) -> usize {
        let all = self.counted.load(Ordering::Acquire) + 1;
        self.replication_factor().map_or(all, |copies| copies.min(all))
    }

    /// The quorum size that a consistency level means now.
    #[must_use]
    pub fn size(&self, level: u8) -> u8 {
        quorum(level, self.replicas())
    }

    /// The partitions that this node serves. Unpartitioned data is all in the common partition.
    #[inline]
    #[must_use]
    pub fn served(&self) -> Shards {
        self.served.get()
    }

    /// Publishes the partitions that this node serves.
    pub fn set_served(&self, partitions: Shards) {
        self.dropped.remove(partitions);
        self.served.set(partitions);
    }

    /// A partition was handed over, so replies no longer wait for acknowledgements in it.
    pub fn on_dropped(&self, partition: ShardId) {
        debug_assert!(!self.served().has(partition), "a dropped partition is not served");
        self.dropped.add(partition.into());
        self.note_release();
    }

    /// Makes the workers check their waiting replies again.
    pub fn note_release(&self) {
        self.releases.fetch_add(1, Ordering::SeqCst);
    }

    /// The partitions that `peer` serves.
    #[must_use]
    pub fn served_by(&self, peer: RegionId) -> Shards {
        self.peer(peer).map_or(Shards::NONE, |marks| marks.serves.get())
    }

    /// Whether `peer` still has partitions to import.
    #[must_use]
    pub fn is_importing(&self, peer: RegionId) -> bool {
        self.peer(peer).is_some_and(|marks| marks.is_importing.load(Ordering::Relaxed))
    }

    /// Whether a peer has reported that it cannot run writes.
    #[must_use]
    pub fn is_stalled(&self, peer: RegionId) -> bool {
        self.peer(peer).is_some_and(|marks| marks.is_stalled.load(Ordering::Relaxed))
    }

    /// The newest barrier that `peer` has answered.
    pub fn answered_by(&self, peer: RegionId) -> u64 {
        self.peer(peer).map_or(0, PeerMarks::answered)
    }

    /// The highest value that a quorum of `replicas` has reached in every one of `partitions`.
    pub(super) fn quorum_value(
        &self,
        replicas: usize,
        partitions: Shards,
        of: impl Fn(&PeerMarks) -> Reached,
    ) -> u64 {
        if replicas <= 1 {
            return u64::MAX;
        }
        let (mut left, mut least) = (partitions, u64::MAX);
        while let Some(partition) = left.iter().next() {
            let others = self.others_needed(replicas, partition);
            let value =
                self.reached_by(others, replicas, partition, |marks| of(marks).of(partition));
            left = left.without(partition.into());
            if value < least {
                least = value;
                // Only the partitions that may not have come this far can lower the result.
                left = self.without_quorum(replicas, left, |marks| of(marks).at_least(least));
            }
        }
        least
    }

    /// The highest value that `others` of the peers that count in such a quorum have reached.
    pub(super) fn reached_by(
        &self,
        others: usize,
        replicas: usize,
        partition: ShardId,
        of: impl Fn(&PeerMarks) -> Option<u64>,
    ) -> u64 {
        let each = || self.counted_peers(replicas, partition).filter_map(&of);
        let are_enough = |value: &u64| each().filter(|other| other >= value).count() >= others;
        match others {
            0 => u64::MAX,
            1 => each().max().unwrap_or(0),
            _ => each().filter(are_enough).max().unwrap_or(0),
        }
    }

    /// The LSN up to which a quorum of `replicas` has acknowledged the local log in `partitions`.
    #[must_use]
    pub fn held(&self, replicas: usize, partitions: Shards) -> Lsn {
        Lsn(self.quorum_value(
            replicas,
            partitions.without(self.dropped.get()),
            PeerMarks::acknowledged,
        ))
    }

    /// The LSN up to which replies may be sent: a quorum and all leaseholders have the records.
    pub fn released(
        &self,
        replicas: usize,
        partitions: Shards,
        written: impl Fn() -> LastWrites,
    ) -> Lsn {
        if replicas <= 1 {
            return Lsn(u64::MAX);
        }
        let held = self.held_or_authored(replicas, partitions, &written);
        // A zone-local write guarantees nothing to readers in other zones.
        let ignores_leases =
            replicas == usize::from(LOCAL) && self.peers().any(|marks| !marks.is_near());
        if ignores_leases {
            held
        } else {
            held.min(self.lease_bound(partitions.without(self.dropped.get()), written))
        }
    }

    fn held_or_authored(
        &self,
        replicas: usize,
        partitions: Shards,
        written: impl FnOnce() -> LastWrites,
    ) -> Lsn {
        if replicas != 2 {
            return self.held(replicas, partitions);
        }
        let written = written();
        // A merged record already has two copies: this one and its writer's.
        let mut released = written.end;
        let least = self.held(replicas, partitions);
        for partition in partitions.iter().filter(|partition| least < written.of(*partition)) {
            let held =
                if partitions.len() == 1 { least } else { self.held(replicas, partition.into()) };
            if held < written.of(partition) {
                released = released.min(held);
            }
            if released <= least {
                break;
            }
        }
        released.max(least)
    }

    /// The newest barrier that a quorum of `replicas` has answered in `partitions`.
    #[must_use]
    pub fn answered(&self, replicas: usize, partitions: Shards) -> u64 {
        self.intact_responses(replicas, partitions, |marks| Reached::everywhere(marks.answered()))
    }

    /// The same, as it decides when the next barrier is sent.
    pub(super) fn answered_for_pacing(&self, replicas: usize, partitions: Shards) -> u64 {
        // The common partition paces all barriers, so a doubt there must not block the other
        // partitions.
        match partitions == Shards::COMMON {
            true => {
                self.quorum_value(replicas, partitions, |it| Reached::everywhere(it.answered()))
            }
            false => self.answered(replicas, partitions),
        }
    }

    /// Whether a barrier waits only for the sender to run. If it waits for the previous one, the
    /// response to that runs the sender.
    pub fn is_barrier_due(&self) -> bool {
        // Pairs with the fence in `Quorum::on_merged`.
        fence(Ordering::SeqCst);
        self.barriers.is_due(|replicas, partitions| self.answered_for_pacing(replicas, partitions))
    }

    /// Whether all peers are up, none holds a lease, and no replica is catching up.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let is_settled =
            |peer: &PeerMarks| peer.is_up() && !peer.is_importing.load(Ordering::Relaxed);
        self.peers().all(is_settled)
            && !self.has_granted(Shards::ALL)
            && self.lagging.get().is_empty()
    }

    /// Whether the sender has taken up `barrier`.
    pub fn was_sent(&self, barrier: u64) -> bool {
        self.barriers.was_sent(barrier)
    }

    /// Joins the next read barrier. Returns its number, and whether to wake the sender.
    pub fn request_barrier(&self, replicas: u8, partitions: Shards) -> (u64, bool) {
        self.lease_demand.read.add(partitions);
        self.barriers.request(replicas, partitions)
    }

    /// Notes that a command has given up waiting for its read barrier.
    pub fn on_barrier_late(&self, barrier: u64, partitions: Shards) {
        self.late_partitions.set(partitions);
        self.late_barrier.store(barrier, Ordering::Relaxed);
    }

    /// Whether that barrier is still unanswered, although the links from a quorum are up. The peers
    /// then do not receive what this replica sends, while a node that forwards to it still may.
    /// This affects only routing, so a race between two commands' notes does no harm.
    #[must_use]
    pub fn is_barrier_overdue(&self, reads: u8) -> bool {
        let barrier = self.late_barrier.load(Ordering::Relaxed);
        let partitions = self.late_partitions.get().among(self.served());
        self.is_current(barrier)
            && self.answered(reads.into(), partitions) < barrier
            && self.unavailable(Quorums { reads, writes: reads }, partitions).is_none()
    }

    /// The number of read barriers sent in the current epoch.
    pub fn barriers_sent(&self) -> u64 {
        self.barriers.count()
    }

    /// Whether `barrier` was requested in the current epoch.
    pub fn is_current(&self, barrier: u64) -> bool {
        self.barriers.is_current(barrier)
    }

    /// Registers a write level, so that peers are asked for enough acknowledgements from now on.
    pub fn require_acks(&self, level: u8) {
        self.write_levels.fetch_or(bit(level.into()), Ordering::Relaxed);
    }

    /// The mask of write quorum sizes in use.
    pub(super) fn write_sizes(&self) -> u64 {
        let levels = numbers(self.write_levels.load(Ordering::Relaxed));
        levels.fold(0, |sizes, level| sizes | bit(self.size(level as u8).into()))
    }

    /// Whether a write level other than `1` is in use.
    #[must_use]
    pub fn waits_for_acks(&self) -> bool {
        self.write_levels.load(Ordering::Relaxed) & !bit(0) != 0
    }

    /// The level whose replies are released first; `None` if that depends on the partition or zone.
    pub fn weakest_write_level(&self) -> Option<u8> {
        let write_sizes = self.write_sizes();
        let decides = self.replication_factor().is_none() && write_sizes & bit(LOCAL.into()) == 0;
        decides.then(|| write_sizes.max(bit(1)).trailing_zeros() as u8 - 1)
    }

    /// A counter that changes whenever waiting replies may have become releasable.
    #[must_use]
    pub fn releases(&self) -> u64 {
        self.releases.load(Ordering::SeqCst)
    }

    /// Whether a client of this node or of a peer may be waiting for the local log.
    pub fn is_awaited(&self) -> bool {
        self.waits_for_acks() || self.is_awaited.load(Ordering::Relaxed)
    }

    /// The read and write quorum sizes that satisfy all commands.
    pub(super) fn largest_quorums(&self) -> (usize, usize) {
        let largest = |sizes: u64| match sizes.max(1).ilog2() as usize {
            // Only the full set is sure to satisfy both zone-local and ordinary quorums.
            size if size == usize::from(LOCAL) && sizes & !bit(size) > bit(1) => {
                self.replicas_max()
            }
            size => size,
        };
        (largest(self.barriers.sizes()), largest(self.write_sizes()))
    }
}
