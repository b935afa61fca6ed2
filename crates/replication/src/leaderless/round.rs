//! One pass of the sender over all links: which peers get barriers and acknowledgement requests.

use std::sync::atomic::Ordering::Acquire;

use trefoil_clock::{Lsn, RegionId, ShardId, Shards};
use trefoil_store::crdt::LastWrites;

use super::hedging::Hedge;
use super::watermarks::PeerMarks;
use super::{Header, Quorum, Watermarks};

/// A barrier that no replica of its partitions answers for this long goes to all peers. Until some
/// peers have answered it, it holds up the barriers of all other partitions.
const UNANSWERED_MS_MAX: u64 = 50;

/// The hedging timers for read barriers and for writes.
#[derive(Default)]
pub struct Hedges {
    barriers: Hedge,
    writes: Hedge,
    /// The batch of writes being timed: the last LSN in each partition that lacks a quorum.
    awaited: Vec<(ShardId, Lsn)>,
    /// The number of batches so far.
    waits: u64,
    /// The newest merged write, and when a round first saw it.
    merged: (u64, u64),
    /// The barrier that holds up the next one, and when it goes to all peers. `None` once it has.
    unanswered: Option<(u64, Option<u64>)>,
}

impl Hedges {
    /// Times the current batch, or starts one from `awaited`. Returns whether to hedge writes.
    fn is_late(
        &mut self,
        awaited: impl Iterator<Item = (ShardId, Lsn)>,
        lacks_quorum: impl Fn(ShardId, Lsn) -> bool,
        now_ms: u64,
    ) -> bool {
        self.awaited.retain(|(partition, last)| lacks_quorum(*partition, *last));
        let over = self.waits - u64::from(!self.awaited.is_empty());
        if self.awaited.is_empty() {
            self.awaited.extend(awaited);
            self.waits += u64::from(!self.awaited.is_empty());
        }
        self.writes.poll(self.waits, over, now_ms)
    }

    /// Times the barrier in flight, unless it is answered. Returns whether it goes to all peers.
    fn is_unanswered(&mut self, barrier: Option<u64>, now_ms: u64) -> bool {
        let known = self.unanswered.filter(|(it, _)| Some(*it) == barrier);
        self.unanswered = known.or(barrier.map(|it| (it, Some(now_ms + UNANSWERED_MS_MAX))));
        self.unanswered.as_mut().is_some_and(|(_, due_ms)| {
            due_ms.take_if(|at_ms| *at_ms <= now_ms);
            due_ms.is_none()
        })
    }

    /// When the next round must run if no response arrives.
    pub fn deadline(&self) -> Option<u64> {
        let hedges = [&self.barriers, &self.writes].into_iter().filter_map(Hedge::deadline);
        hedges.chain(self.unanswered.and_then(|(_, due_ms)| due_ms)).min()
    }
}

/// The local state at the start of a round.
pub struct RoundInput {
    /// The sender's clock.
    pub now_ms: u64,
    /// The lease clock.
    pub steady_ms: u64,
    /// The newest locally committed record.
    pub commit: Lsn,
    /// The newest local write in each partition.
    pub written: LastWrites,
    /// The partitions with provisional records, whose acknowledgements must agree on the claims.
    pub provisional: Shards,
    /// The partitions served here, including those being handed over.
    pub stored: Shards,
    /// This node certainly still leads its region, so it may answer barriers.
    pub may_answer: bool,
}

/// The decisions that all links share in one round.
pub struct Round {
    pub(super) input: RoundInput,
    barrier: u64,
    scope: Shards,
    hedges_barrier: bool,
    broadcasts_barrier: bool,
    wants_leases: Shards,
    /// The partitions whose writes lack a quorum, and those in which a reply may be waiting.
    lacking: Shards,
    awaited: Shards,
    /// The largest quorum sizes in use.
    reads: usize,
    writes: usize,
    is_sole_writer: bool,
    hedges_writes: bool,
    has_hung_peer: bool,
    is_electing: bool,
    /// The write whose way to all replicas of its partition is being timed.
    sampled: Option<(ShardId, Lsn)>,
}

/// What waiting replies need from one peer.
#[derive(Clone, Copy)]
pub struct Demand {
    peer: RegionId,
    is_awaited: bool,
    /// Its acknowledgement is of use up to here. A message that is sent anyway requests it.
    wanted: Lsn,
    /// Once this record has been sent, the request is worth a message of its own.
    due: Lsn,
    /// The same for any record up to this one.
    overdue: Lsn,
}

impl Demand {
    /// The newest record that the peer has acknowledged.
    pub(super) fn acknowledged(self, marks: &Watermarks) -> Lsn {
        marks.peer(self.peer).map_or(Lsn::ZERO, |it| Lsn(it.match_lsn.load(Acquire)))
    }

    /// Whether a message should request an acknowledgement, if the last request was for
    /// `requested`.
    pub(super) fn wants_ack(self, requested: Lsn) -> bool {
        requested < self.wanted.max(self.due).max(self.overdue)
    }

    /// Whether that request is worth a message, on a link that has been `sent` the log up to there.
    pub(super) fn needs_ack(self, requested: Lsn, sent: Lsn) -> bool {
        (requested < self.due && self.due <= sent) || requested < self.overdue.min(sent)
    }
}

impl Round {
    /// Advances the read barrier and the hedging timers.
    pub fn begin(quorum: &mut Quorum, hedges: &mut Hedges, input: RoundInput) -> Round {
        let RoundInput { now_ms, steady_ms, ref written, stored, provisional, .. } = input;
        let (barrier, wants_leases) = quorum.next_barrier(steady_ms);
        let sampled = quorum.sample_staleness(written, stored, now_ms);
        let (reads, writes) = quorum.largest_quorums();
        let scope = quorum.barriers.scope();
        let hedges_barrier = hedges.barriers.poll(barrier, quorum.answered(reads, scope), now_ms);
        let is_open = quorum.answered_for_pacing(reads, Shards::COMMON) < barrier;
        let is_unanswered = hedges.is_unanswered(is_open.then_some(barrier), now_ms);
        // A merged record is only known to have two copies.
        let awaits_merged = writes > 2;
        let last = |partition| if awaits_merged { written.end } else { written.of(partition) };
        let fenced = quorum.primaries.active().among(quorum.partitions_with_doubts());
        let plain = |partition: ShardId| match fenced.has(partition) {
            true => Lsn(quorum.intact_value(writes, partition.into(), PeerMarks::acknowledged)),
            false => quorum.held(writes, partition.into()),
        };
        let held = |partition: ShardId| match provisional.has(partition) {
            true => plain(partition).min(quorum.primaries.agreed(quorum, partition.into())),
            false => plain(partition),
        };
        // The slowest partition's position settles most partitions.
        let least = if fenced.is_empty() { quorum.held(writes, stored) } else { Lsn::ZERO };
        let lacks =
            |partition, lsn| (least < lsn || provisional.has(partition)) && held(partition) < lsn;
        let lacking: Shards =
            stored.iter().filter(|partition| lacks(*partition, last(*partition))).collect();
        let awaited = if awaits_merged { stored } else { lacking };
        let is_late = hedges.is_late(lacking.iter().map(|it| (it, last(it))), lacks, now_ms);
        let merged = quorum.last_merged(quorum.own);
        if hedges.merged.0 != merged {
            hedges.merged = (merged, steady_ms);
        }
        Round {
            barrier,
            scope,
            hedges_barrier,
            broadcasts_barrier: is_unanswered
                || quorum.broadcasts_barriers
                || quorum.is_catching_up()
                || quorum.backlog.is_probing()
                || quorum.primaries.is_electing(),
            wants_leases,
            lacking,
            awaited,
            reads,
            writes,
            is_sole_writer: quorum.is_sole_writer(hedges.merged.1, steady_ms),
            hedges_writes: is_late,
            has_hung_peer: hedges.writes.is_persistent(now_ms)
                || hedges.barriers.is_persistent(now_ms),
            is_electing: quorum.primaries.is_electing(),
            sampled,
            input,
        }
    }

    /// Works out what waiting replies need from `peer`.
    #[must_use]
    pub fn demand(&self, marks: &Watermarks, peer: RegionId) -> Demand {
        let written = &self.input.written;
        let stored = marks.peer(peer).map_or(Shards::NONE, |it| it.stores.get());
        let is_asked = !self.awaited.among(stored).is_empty()
            && (self.hedges_writes || marks.is_preferred(peer, self.writes, self.awaited));
        let lacking = if is_asked { self.lacking.among(stored) } else { Shards::NONE };
        let local = lacking.iter().map(|it| written.of(it)).max().unwrap_or_default();
        // A merged record is only known to have two copies.
        let wanted = if self.writes > 2 && !lacking.is_empty() { written.end } else { local };
        let sampled = self.sampled.filter(|(partition, _)| stored.has(*partition));
        // An election asks each peer that has the claim for a barrier.
        let claim = self.is_electing.then(|| written.of(ShardId(0)));
        let due = sampled.map(|(_, lsn)| lsn).into_iter().chain(claim).fold(local, Lsn::max);
        let owed = marks.owed_to(peer, written);
        let overdue = owed.max(self.hedges_writes.then_some(wanted)).unwrap_or_default();
        Demand { peer, is_awaited: is_asked || owed.is_some(), wanted, due, overdue }
    }

    /// Whether no command is waiting for the peer to receive the records after `sent`.
    pub(super) fn may_linger(
        &self,
        quorum: &Quorum,
        demand: Demand,
        partitions: Shards,
        sent: Lsn,
    ) -> bool {
        // Another writer's records may depend on local writes, and would wait for them there.
        let has_all =
            || partitions.iter().all(|partition| self.input.written.of(partition) <= sent);
        quorum.waits_for_acks()
            && (self.is_sole_writer || has_all())
            && !demand.is_awaited
            && !quorum.needs_records(demand.peer, sent)
    }

    /// Whether a transfer of `partitions` must run unthrottled. It blocks the log stream to `peer`,
    /// which hurts if quorums need that peer or the partitions are short of replicas.
    #[must_use]
    pub fn is_transfer_urgent(&self, quorum: &Quorum, peer: RegionId, partitions: Shards) -> bool {
        self.has_hung_peer
            || quorum.is_preferred(peer, self.reads.max(self.writes).max(2), quorum.served())
            || quorum.owes_response(peer)
            || quorum.reachable(partitions) < quorum.replicas()
    }

    /// The header that follows `previous` on a link that has been `sent` the log up to there. It
    /// requests no acknowledgement.
    pub(super) fn header(
        &self,
        quorum: &mut Quorum,
        demand: Demand,
        sent: Lsn,
        previous: Header,
    ) -> Header {
        let mut header = quorum.respond(demand.peer, sent, self.input.commit);
        let is_concerned = |peer: &PeerMarks| {
            !peer.servable(self.wants_leases).is_empty()
                || (self.hedges_barrier && !peer.stores.get().among(self.scope).is_empty())
        };
        let gets_barrier = self.broadcasts_barrier
            || quorum.is_asked(demand.peer)
            || quorum.peer(demand.peer).is_some_and(is_concerned)
            || quorum.is_preferred(demand.peer, self.reads, self.scope);
        if gets_barrier {
            header.asks = self.barrier;
            header.wants_leases = self.wants_leases;
        } else {
            header.asks = previous.asks;
            header.wants_leases = previous.wants_leases;
        }
        debug_assert!(header.asks >= previous.asks, "the barriers on a link ascend");
        if !self.input.may_answer {
            header.answers = previous.answers;
            header.leases = previous.leases;
            header.doubts = header.doubts.with(previous.doubts);
        }
        header
    }
}
