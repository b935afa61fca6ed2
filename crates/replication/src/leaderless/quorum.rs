//! The quorum protocol: acknowledgements, read barriers and read leases in message headers.
//!
//! A message is handled in three steps. Its header takes effect on arrival, its records are then
//! delivered, and it counts as merged once all their dependencies from other links are present.
//!
//! Invariants:
//! * A barrier's response follows every record that was acknowledged when the barrier arrived.
//! * A position is acknowledged only once it is in the local log (on disk with `fsync always`).
//! * A new peer counts from its first connection. Quorums with and without it intersect as long
//!   as peers are added one at a time.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::fence;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{
    Epoch, Lsn, Position, RegionId, ShardId, Shards, SortedMap, SortedSet, VersionVector,
};
use trefoil_store::crdt::{LastWrites, ShardOwnership};
use trefoil_wire::peer::RecordBatch;

use super::backlog::BacklogProbe;
use super::doubt::CatchUp;
use super::level::{Quorums, bit, numbers};
use super::primary::Vote;
use super::read_lease::LeaseRequests;
use super::staleness::Staleness;
use super::{Membership, Primaries, Watermarks};

/// The length of each per-peer queue. Beyond it, a new entry replaces the last, which it implies.
const QUEUE_MAX: usize = 64;

/// What the driver does after an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuorumAction {
    /// Wake the workers that hold replies back.
    ReleaseReplies,
    /// Retry the commands that wait for a read barrier.
    ResumeReads,
    /// Run the sender: a barrier or a response is ready.
    Send,
    /// Run the sender once the local log has this record: an acknowledgement is then ready.
    AcknowledgeAfter(Lsn),
}

/// The local log when a message arrives.
pub struct LocalLog<'l> {
    /// The current epoch.
    pub epoch: Epoch,
    /// The newest record that a client may have seen.
    pub end: Lsn,
    /// Reads the newest assigned LSN. It must be read after a lease is granted.
    pub last: &'l dyn Fn() -> Lsn,
    /// The monotonic clock; `u64::MAX` if there is none, which disables leases.
    pub steady_ms: u64,
}

/// A message whose records have all been delivered.
#[derive(Clone, Debug)]
pub struct Delivered {
    /// Its end in the sender's log; LSN 0 if the sender wants no acknowledgement.
    pub at: Position,
    /// The sender's version vector there.
    pub clock: VersionVector,
    /// The newest barrier that it answers.
    pub answers: u64,
    /// The read leases that it grants.
    pub leases: Shards,
    /// The partitions in which the sender may have lost acknowledged records.
    pub doubts: Shards,
}

/// The quorum fields of an outgoing message.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Header {
    /// The partitions to which the acknowledgement applies.
    pub shards: Shards,
    /// The acknowledged position in the receiver's log.
    pub holds: Position,
    /// Whether the receiver should acknowledge this message.
    pub waits: bool,
    /// The sender's newest read barrier.
    pub asks: u64,
    /// The read leases requested with that barrier.
    pub wants_leases: Shards,
    /// The receiver's newest barrier that this message answers.
    pub answers: u64,
    /// The read leases granted with that response.
    pub leases: Shards,
    /// The digest of the primaries' claims that the sender knows.
    pub claims: u64,
    /// The partitions in which it has tainted keys.
    pub tainted: Shards,
    /// The sender cannot run writes promptly.
    pub is_stalled: bool,
    /// The partitions in which the sender may have lost acknowledged records.
    pub doubts: Shards,
}

impl Header {
    /// A message with this header and no records.
    #[must_use]
    pub fn to_message(self) -> RecordBatch<'static> {
        let Header {
            shards: partitions,
            holds,
            waits,
            asks,
            wants_leases,
            answers,
            leases,
            claims,
            ..
        } = self;
        let [partitions, wants_leases, leases] =
            [partitions, wants_leases, leases].map(Shards::bits);
        RecordBatch {
            shards: partitions,
            acked: holds,
            wants_ack: waits,
            barrier: asks,
            wants_leases,
            answered_barrier: answers,
            granted_leases: leases,
            claims,
            is_stalled: self.is_stalled,
            doubts: self.doubts.bits(),
            tainted: self.tainted.bits(),
            ..RecordBatch::default()
        }
    }
}

/// One replica's side of the quorum protocol. It dereferences to the watermarks that it publishes.
pub struct Quorum {
    marks: Arc<Watermarks>,
    peers: SortedMap<RegionId, Peer>,
    lease_requests: LeaseRequests,
    /// A message has arrived in this epoch.
    has_received: bool,
    /// Barriers go to all peers, because a partition import is waiting for one.
    pub broadcasts_barriers: bool,
    /// The newest barrier that every peer is asked to answer, or 0.
    asked_of_all: u64,
    catch_up: CatchUp,
    pub(super) backlog: BacklogProbe,
    staleness: Staleness,
    /// The elections for conditional commands.
    pub primaries: Primaries,
}

#[derive(Default)]
struct Peer {
    /// The partitions that this node receives from the peer.
    subscribed: Shards,
    /// Leases are only valid between nodes that count the same replicas.
    has_same_members: bool,
    link: Inbound,
}

/// State that lasts for one connection, since the next one may come from another process.
#[derive(Default)]
struct Inbound {
    /// The peer's barriers, ascending, from the last answered one.
    barriers: VecDeque<PeerBarrier>,
    /// The newest of them that was answered. No later response names an older one.
    answered: u64,
    /// Messages that wait for dependencies from other links.
    delivered: VecDeque<Delivered>,
    /// Positions in the peer's log, each acknowledged once the local log has the given LSN.
    merged: VecDeque<(Position, Lsn)>,
    acknowledged: Position,
}

#[derive(Clone, Copy, Default)]
struct PeerBarrier {
    number: u64,
    /// The response must follow this local record.
    after: Lsn,
    leases: Shards,
}

impl Deref for Quorum {
    type Target = Watermarks;

    fn deref(&self) -> &Watermarks {
        &self.marks
    }
}

impl Quorum {
    /// A replica whose links are all down.
    #[must_use]
    pub fn new(members: &Membership) -> Quorum {
        let marks = Arc::new(Watermarks::new(members.own()));
        let mut quorum = Quorum {
            primaries: Primaries::new(&marks),
            marks,
            peers: SortedMap::new(),
            lease_requests: LeaseRequests::default(),
            has_received: false,
            broadcasts_barriers: false,
            asked_of_all: 0,
            catch_up: CatchUp::default(),
            backlog: BacklogProbe::default(),
            staleness: Staleness::default(),
        };
        quorum.on_membership(members);
        quorum.set_newcomer(None);
        quorum
    }

    /// The handle through which workers read this core's results.
    #[must_use]
    pub fn watermarks(&self) -> Arc<Watermarks> {
        Arc::clone(&self.marks)
    }

    /// Adopts a member table. Held leases are void, and a peer gets none until it resubscribes.
    pub fn on_membership(&mut self, members: &Membership) {
        // A peer counts in a data partition only after it has announced that partition.
        let implied = if members.copies().is_some() { Shards::COMMON } else { Shards::ALL };
        self.lease_requests.void(&self.marks);
        self.primaries.correction.forget_answers();
        self.peers.retain(|id, _| !members.is_gone(*id));
        for id in members.others() {
            let marks = &self.marks.slots[id.0 as usize];
            let peer = self.peers.entry(id).or_insert_with(|| {
                [&marks.serves, &marks.stores, &marks.subscribed]
                    .iter()
                    .for_each(|it| it.set(implied));
                marks.may_serve.set(Shards::ALL);
                marks.is_new.store(true, Release);
                marks.answered.store(self.marks.barriers.skipped(), Release);
                Peer { subscribed: implied, ..Peer::default() }
            });
            marks.assigned.set(members.shards_of(id).without(implied));
            peer.has_same_members = false;
            marks.is_near.store(members.is_near(id), Relaxed);
        }
        self.n.store(members.copies().unwrap_or(0), Relaxed);
        for marks in &self.slots {
            marks.is_active.store(self.peers.contains_key(&marks.id), Release);
        }
        self.assigned.store(members.all().count(), Release);
        self.recount();
        self.catch_up.restart();
        self.catch_up.poll(&self.marks);
        self.releases.fetch_add(1, SeqCst);
    }

    /// The local log may lack records that this member has acknowledged.
    pub fn on_possible_loss(&mut self) {
        self.doubts.set(Shards::ALL);
        self.on_joining();
    }

    /// The local log has all of them, whatever this process had to assume at its start.
    pub fn on_proven_intact(&mut self) {
        self.doubts.set(Shards::NONE);
    }

    /// Peers may not count this replica yet, so even a write to all replicas can miss it.
    pub fn on_joining(&mut self) {
        self.lagging.set(Shards::ALL);
        self.catch_up = CatchUp::default();
        if self.peers.is_empty() {
            self.catch_up.poll(&self.marks);
        }
    }

    /// The local record with which the last doubt ended; `None` while there is one.
    #[must_use]
    pub fn recovered_at(&self) -> Option<Lsn> {
        self.doubts.get().is_empty().then_some(self.catch_up.recovered_at)
    }

    /// The peers that a replica in doubt has yet to catch up with.
    #[must_use]
    pub fn awaited_copies(&self) -> Vec<RegionId> {
        self.catch_up.awaited(&self.marks).map(|peer| peer.id).collect()
    }

    fn poll_catch_up(&mut self, out: &mut Vec<QuorumAction>) {
        if self.catch_up.poll(&self.marks) {
            self.note_release();
            out.extend([
                QuorumAction::ResumeReads,
                QuorumAction::ReleaseReplies,
                QuorumAction::Send,
            ]);
        }
    }

    /// Starts an epoch. Earlier acknowledgements, responses and held leases no longer count.
    pub fn begin_epoch(&mut self, wall_ms: u64) {
        let skipped = self.barriers.begin_epoch(wall_ms);
        self.has_received = false;
        self.catch_up.restart();
        self.primaries.begin_epoch();
        self.lease_requests.void(&self.marks);
        for marks in self.peers() {
            marks.match_lsn.store(0, Release);
            marks.answered.fetch_max(skipped, AcqRel);
            marks.may_serve.set(Shards::ALL);
        }
    }

    /// Takes the peers that have ever written. If only the last member has not, it is new.
    pub fn on_known_writers(&mut self, writers: &SortedSet<RegionId>) {
        let first_unknown = self.peers.keys().find(|id| !writers.contains(id));
        let is_new = !writers.is_empty() && first_unknown == self.peers.keys().next_back();
        self.set_newcomer(first_unknown.copied().filter(|_| is_new));
    }

    fn set_newcomer(&self, id: Option<RegionId>) {
        self.peers().for_each(|it| it.is_new.store(Some(it.id) == id && !it.is_up(), Release));
        self.recount();
    }

    fn recount(&self) {
        self.counted.store(self.peers().filter(|it| !it.is_new.load(Acquire)).count(), Release);
    }

    /// The peer became reachable or unreachable.
    pub fn set_up(&mut self, id: RegionId, is_up: bool) {
        let Some(marks) = self.peer(id) else { return };
        let was_up = marks.is_up.swap(is_up, Release);
        marks.is_new.fetch_and(!is_up, Release);
        self.recount();
        if was_up && !self.peers().any(|peer| peer.is_up()) {
            self.on_absence();
        }
    }

    /// This replica may have missed many records, because it was down or cut off.
    pub fn on_absence(&mut self) {
        self.backlog.start();
    }

    /// Whether commands could still wait long for the records that this replica has missed.
    pub fn poll_backlog(&mut self, steady_ms: u64) -> bool {
        self.backlog.poll(&self.marks, steady_ms)
    }

    /// The inbound connection ended. The peer stays reachable unless reconnecting fails.
    pub fn on_disconnect(&mut self, id: RegionId) {
        self.peers.entry(id).and_modify(|peer| peer.link = Inbound::default());
    }

    /// The peer subscribed to the local log.
    pub fn on_subscribe(&mut self, id: RegionId, has_same_members: bool) {
        self.peers.entry(id).and_modify(|peer| peer.has_same_members = has_same_members);
    }

    /// The peer is streaming these partitions to this node.
    pub fn on_stream(&mut self, id: RegionId, partitions: Shards) {
        self.peers.entry(id).and_modify(|peer| peer.subscribed = partitions);
    }

    /// The peer announced its partitions.
    pub fn on_ownership(&mut self, id: RegionId, owned: ShardOwnership, may_serve: Shards) {
        let Some((peer, marks)) = self.peers.get_mut(&id).zip(self.marks.peer(id)) else { return };
        let serves = owned.serves.with(Shards::COMMON);
        let stores = serves.with(owned.keeps);
        marks.serves.set(serves);
        marks.stores.set(stores);
        marks.is_importing.store(!serves.includes(marks.assigned.get()), Relaxed);
        marks.may_serve.set(may_serve.with(Shards::COMMON));
        // Dependencies in a partition that the peer has dropped may never arrive.
        peer.link.delivered.iter_mut().for_each(|it| it.clock = it.clock.within(stores));
    }

    /// A message arrived. Called before any of its records are delivered.
    pub fn on_message(
        &mut self,
        id: RegionId,
        message: &RecordBatch<'_>,
        log: &LocalLog<'_>,
        out: &mut Vec<QuorumAction>,
    ) {
        if self.peer(id).is_some_and(|marks| marks.is_new.load(Acquire)) {
            // Quorums must grow before the newcomer's acknowledgements count.
            self.set_up(id, true);
        }
        let all = &*self.marks;
        let Some((peer, marks)) = self.peers.get_mut(&id).zip(all.peer(id)) else { return };
        if log.steady_ms < u64::MAX && !std::mem::replace(&mut self.has_received, true) {
            all.grant_all(log.steady_ms);
        }
        let is_new_barrier = message.barrier > peer.link.barriers.back().map_or(0, |it| it.number);
        if is_new_barrier {
            let leases = all.grant(marks, Shards::of_bits(message.wants_leases), log.steady_ms);
            // A reply released just before the grant may have shown any record.
            let after = if leases.is_empty() { log.end } else { (log.last)() };
            enqueue(
                &mut peer.link.barriers,
                PeerBarrier { number: message.barrier, after, leases },
            );
        }
        if marks.is_stalled.load(Relaxed) != message.is_stalled {
            marks.is_stalled.store(message.is_stalled, Relaxed);
            out.push(QuorumAction::ResumeReads);
        }
        // A primary's majority can then advance without the ordinary write quorum.
        let has_doubts = !all.partitions_with_doubts().is_empty();
        if marks.doubts.get().bits() != message.doubts {
            marks.doubts.set(Shards::of_bits(message.doubts));
        }
        if message.wants_ack {
            all.is_awaited.store(true, Relaxed);
        }
        // With partitions, each waiting reply checks its own partitions.
        let before = all.replication_factor().is_none().then(|| self.commit_sum());
        let partitions = Shards::of_bits(message.shards);
        if marks.subscribed.get() != partitions {
            marks.match_lsn.store(0, Release);
            marks.subscribed.set(partitions);
        }
        let Position { epoch, lsn } = message.acked;
        let has_advanced = epoch == log.epoch && marks.match_lsn.fetch_max(lsn.0, AcqRel) < lsn.0;
        let vote = Vote { digest: message.claims, tainted: Shards::of_bits(message.tainted) };
        let may_confirm = self.primaries.on_message(log.steady_ms, id, vote);
        let may_commit = has_advanced
            && all.waits_for_acks()
            && (before.is_none_or(|sum| sum != self.commit_sum())
                || all.has_granted(Shards::COMMON));
        if may_commit || may_confirm || has_doubts {
            all.releases.fetch_add(1, SeqCst);
            out.push(QuorumAction::ReleaseReplies);
        }
        out.extend(is_new_barrier.then_some(QuorumAction::Send));
    }

    /// Changes whenever one of the write quorums in use advances.
    fn commit_sum(&self) -> u64 {
        let sizes = numbers(self.write_sizes() & !bit(1));
        sizes.map(|size| self.held(size, Shards::COMMON).0).fold(0, u64::wrapping_add)
    }

    /// All records of a message were delivered.
    pub fn on_delivered(&mut self, id: RegionId, message: Delivered) {
        // A response to an earlier process may carry a number that this one has yet to use.
        let answers = if self.barriers.was_sent(message.answers) { message.answers } else { 0 };
        if let Some(peer) = self.peers.get_mut(&id) {
            // A message that replaces another in a full queue keeps its request.
            let replaced = peer.link.delivered.get(QUEUE_MAX - 1).map(|it| it.at);
            let at = replaced.filter(|_| message.at.lsn == Lsn::ZERO).unwrap_or(message.at);
            enqueue(&mut peer.link.delivered, Delivered { at, answers, ..message });
        }
    }

    /// Whether a message does more than repeat the peer's last merged response to a barrier.
    #[must_use]
    pub fn is_new_response(&self, id: RegionId, message: &RecordBatch<'_>) -> bool {
        self.peer(id).filter(|_| message.answered_barrier > 0).is_some_and(|marks| {
            message.answered_barrier > marks.answered()
                || message.doubts != marks.response_doubts.get().bits()
        })
    }

    /// Whether [`Quorum::on_merged`] has any messages to complete.
    #[must_use]
    pub fn has_delivered(&self) -> bool {
        self.peers.values().any(|peer| !peer.link.delivered.is_empty())
    }

    /// The local version vector has reached `clock`, through records logged up to `merged`.
    pub fn on_merged(
        &mut self,
        clock: &VersionVector,
        merged: Lsn,
        steady_ms: u64,
        out: &mut Vec<QuorumAction>,
    ) {
        let (mut has_response, mut has_ack) = (false, false);
        debug_assert!(
            self.peers.keys().eq(self.marks.peers().map(|it| &it.id)),
            "a response counts for the peer that sent it"
        );
        for (Peer { link, .. }, marks) in self.peers.values_mut().zip(self.marks.peers()) {
            while let Some(message) = link.delivered.pop_front_if(|it| clock.includes(&it.clock)) {
                let Delivered { at, answers, leases, doubts, .. } = message;
                debug_assert!(self.marks.was_sent(answers), "responses follow barriers");
                if answers > 0 && marks.response_doubts.get() != doubts {
                    has_response = true;
                    marks.response_doubts.set(doubts);
                }
                if marks.answered.fetch_max(answers, AcqRel) < answers {
                    has_response = true;
                    self.lease_requests.on_response(steady_ms, &self.marks, marks, answers, leases);
                }
                if at.lsn > Lsn::ZERO {
                    has_ack = true;
                    enqueue(&mut link.merged, (at, merged));
                }
            }
        }
        out.extend(has_response.then_some(QuorumAction::ResumeReads));
        out.extend(has_ack.then_some(QuorumAction::AcknowledgeAfter(merged)));
        // Pairs with the fence in `Watermarks::is_barrier_due`.
        fence(SeqCst);
        out.extend((has_response && self.barriers.is_wanted()).then_some(QuorumAction::Send));
        self.catch_up.on_merged(merged);
        self.poll_catch_up(out);
    }

    /// Expires leases. Called many times a second.
    pub fn on_timeout(&mut self, steady_ms: u64, out: &mut Vec<QuorumAction>) {
        out.extend(self.expire_grants(steady_ms).then_some(QuorumAction::ReleaseReplies));
        self.poll_catch_up(out);
    }

    /// Requests a barrier that goes to every peer until it has answered, and returns its number.
    pub fn ask_all(&mut self) -> u64 {
        self.asked_of_all = self.barriers.request(1, Shards::COMMON).0;
        self.asked_of_all
    }

    /// Whether `peer` has yet to answer the barrier of [`Quorum::ask_all`].
    pub(super) fn is_asked(&self, peer: RegionId) -> bool {
        self.asked_of_all > 0 && self.answered_by(peer) < self.asked_of_all
    }

    /// Returns the barrier to put in outgoing messages, and the leases to request with it.
    pub fn next_barrier(&mut self, steady_ms: u64) -> (u64, Shards) {
        self.catch_up.request(&self.marks);
        let barrier =
            self.barriers.next(|size, partitions| self.answered_for_pacing(size, partitions));
        (barrier, self.lease_requests.on_send(steady_ms, &self.marks, barrier))
    }

    /// Returns the acknowledgement and barrier response for a peer that has been `sent` the log up
    /// to there. The local log is complete up to `logged`.
    pub fn respond(&mut self, id: RegionId, sent: Lsn, logged: Lsn) -> Header {
        let Some(peer) = self.peers.get_mut(&id) else { return Header::default() };
        let link = &mut peer.link;
        let logged = if is_planted(Defect::AckBeforeLog) { Lsn(u64::MAX) } else { logged };
        let sent = if is_planted(Defect::BarrierAnsweredEarly) { Lsn(u64::MAX) } else { sent };
        while let Some((at, _)) = link.merged.pop_front_if(|(_, local)| *local <= logged) {
            link.acknowledged = at;
        }
        let floor = self.catch_up.recovered_at.max(Lsn(1));
        let is_covered = |barrier: &PeerBarrier| sent >= barrier.after.max(floor);
        if let Some(last) = link.barriers.iter().rposition(is_covered) {
            link.barriers.drain(..last);
        }
        let barrier = link.barriers.front().copied().filter(is_covered).unwrap_or_default();
        debug_assert!(
            barrier.number == 0 || barrier.number >= link.answered,
            "barriers are answered in order"
        );
        link.answered = link.answered.max(barrier.number);
        Header {
            shards: peer.subscribed,
            holds: link.acknowledged,
            claims: self.primaries.vote().digest,
            tainted: self.primaries.vote().tainted,
            is_stalled: self.primaries.is_stalled,
            doubts: self.marks.doubts(),
            answers: barrier.number,
            leases: if peer.has_same_members { barrier.leases } else { Shards::NONE },
            ..Header::default()
        }
    }

    /// Whether one of the peer's barriers needs records after `sent`.
    pub(super) fn needs_records(&self, id: RegionId, sent: Lsn) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.link.barriers.iter().any(|it| it.after > sent))
    }

    pub(super) fn owes_response(&self, id: RegionId) -> bool {
        let is_open =
            |link: &Inbound| link.barriers.back().is_some_and(|it| it.number > link.answered);
        self.peers.get(&id).is_some_and(|peer| is_open(&peer.link))
    }

    /// Samples the replication delays of writes to the `stored` partitions. Returns the write that
    /// all its replicas have to acknowledge for that.
    pub(super) fn sample_staleness(
        &mut self,
        written: &LastWrites,
        stored: Shards,
        now_ms: u64,
    ) -> Option<(ShardId, Lsn)> {
        let all = Some(&*self.marks).filter(|it| it.waits_for_acks())?;
        let data = if all.replication_factor().is_some() { Shards::DATA } else { Shards::COMMON };
        let newest = stored.among(data).iter().map(|it| (it, written.of(it))).max_by_key(|it| it.1);
        let held = |partition: ShardId, peers| all.held(peers + 1, partition.into());
        self.staleness.poll(all.replicas() - 1, newest?, held, now_ms)
    }

    /// Estimates how many of a million reads miss a write acknowledged `after_ms` ago.
    #[must_use]
    pub fn stale_reads(&self, quorums: Quorums, after_ms: u64) -> Option<u64> {
        if quorums.are_local() { None } else { self.staleness.missed(quorums, after_ms) }
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        self.primaries.validate(self.own);
        assert!(self.lagging.get().includes(self.doubts.get()), "a replica in doubt catches up");
        assert!(self.peers.keys().eq(self.peers().map(|it| &it.id)), "all peers are published");
        for (Peer { link, .. }, marks) in self.peers.values().zip(self.peers()) {
            assert!(
                self.barriers.was_sent(marks.answered.load(Acquire)),
                "responses follow barriers"
            );
            assert!(
                marks.stores.get().includes(marks.serves.get()),
                "served partitions are stored"
            );
            assert!(!(marks.is_up() && marks.is_new.load(Acquire)), "a connected peer counts");
            assert!(
                link.barriers.iter().is_sorted_by(|a, b| a.number < b.number),
                "barriers ascend"
            );
        }
    }
}

fn enqueue<T>(queue: &mut VecDeque<T>, entry: T) {
    queue.truncate(QUEUE_MAX - 1);
    queue.push_back(entry);
}

#[cfg(test)]
mod tests;
