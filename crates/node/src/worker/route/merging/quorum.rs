//! Quorums in the merging modes: a command needs enough reachable replicas, and a read
//! barrier or a read lease.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, Shards};
use trefoil_commands::Flags;
use trefoil_config::settings::Quorums;
use trefoil_replica::merging::state::Merging;
use trefoil_replication::leaderless::{LOCAL, Unavailable};
use trefoil_wire::refusal::{ErrorReply, Refusal};

use crate::session::Session;
use crate::table::Entry;
use crate::worker::route::barrier_wait::Barrier;
use crate::worker::route::{Kind, ReadRoute, Route, Router};

pub(super) const WATCH: &str =
    "ERR WATCH in leaderless mode needs majority read and write quorums and sloppy no";
const LOCAL_WATCH: &str =
    "ERR WATCH with quorums needs the leader; send it there, or set follower-writes forward";

/// How long after its start a node delays commands that lack a quorum, instead of refusing them.
const FIRST_LINKS_MS: u64 = 1_000;
/// A pipeline that stalls for this long needs a new read barrier, because keys expire only up to a
/// barrier's time.
const BARRIER_REUSE_MS: u64 = 1_000;
/// A primary uses no older barrier. A silent primary is replaced soon after this time, and its
/// unconfirmed write would then have a later timestamp than its successor's writes.
const PRIMARY_BARRIER_MS_MAX: u64 = 1_300;

/// The read barrier that a command waits for.
#[derive(Clone, Copy)]
pub(in crate::worker) struct QuorumWait {
    barrier: u64,
    reads: u8,
    partitions: Shards,
}

fn kind_for_quorums(entry: &Entry) -> Kind {
    match Kind::of(entry) {
        // The conflict handler replicates like a key, although every node has it.
        Kind::Local if entry.spec.flags.has(Flags::WRITE) => Kind::Write,
        kind => kind,
    }
}

fn is_write(session: &Session, entry: &Entry, kind: Kind) -> bool {
    match kind {
        Kind::End if entry.is_exec() => {
            session.queue().is_some_and(|queue| queue.flags().has(Flags::WRITE))
        }
        kind => matches!(kind, Kind::Write),
    }
}

impl Router<'_> {
    /// Before a write that waits for no other member, makes sure that this node would not give up
    /// its files by rejoining.
    fn note_sole_copies(
        &self,
        session: &mut Session,
        entry: &Entry,
        writes: u8,
    ) -> Result<(), ErrorReply> {
        let is_alone_in_zone = || {
            let merging = &self.replica.merging;
            let partitions = session.freshness.as_ref().and_then(|it| it.shards);
            let needs_no_peer =
                |partition| merging.quorum_marks().held(LOCAL.into(), partition) == Lsn(u64::MAX);
            partitions.unwrap_or(Shards::COMMON).iter().map(Shards::from).any(needs_no_peer)
        };
        let is_sole = writes <= 1 || writes == LOCAL && is_alone_in_zone();
        if is_sole != session.sole_copies.is_some()
            && is_write(session, entry, kind_for_quorums(entry))
        {
            if is_sole && self.replica.log.is_stalled() && self.replica.rejoin.may_be_marked() {
                return Err(Refusal::LogStalled.into());
            }
            let permit = is_sole.then(|| self.replica.rejoin.permit_sole_copies()).transpose();
            session.sole_copies =
                permit.map_err(|error| Refusal::ReplicatedMarkStuck.with(&[&error]))?;
        }
        Ok(())
    }

    /// The session's quorums. If another replica may have run a write, WAIT and WAITAOF need a read
    /// quorum that overlaps its write quorum.
    #[inline]
    fn quorums_for(&self, session: &Session, entry: &Entry) -> Quorums {
        let quorums = session.quorums(self.node);
        if !self.awaits_remote_writes(session, entry)
            || self.replica.members().is_fully_replicated()
        {
            return quorums;
        }
        quorums.overlapping(self.replica.merging.quorum_marks().replicas() as u8)
    }

    /// Returns `None` if the command may run, and otherwise what to do with it.
    pub(super) fn quorum_obstacle(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
    ) -> Option<Route> {
        let merging = &self.replica.merging;
        let Quorums { reads, writes } = self.quorums_for(session, entry);
        if let Err(error) = self.note_sole_copies(session, entry, writes) {
            return Some(Route::refuse(error));
        }
        if self.executor.is_nested() {
            return None;
        }
        let is_following = self.executor.is_following();
        if !is_following {
            self.executor.set_confirmed_ms(u64::MAX);
        }
        if !is_following && let Some(route) = self.await_correction(merging, session, entry, writes)
        {
            return Some(route);
        }
        let needs_leader = is_following && self.reads_from_replicas(session);
        if reads.max(writes) <= 1 && !needs_leader {
            return None;
        }
        let kind = kind_for_quorums(entry);
        let is_write = is_write(session, entry, kind);
        match kind {
            Kind::Write | Kind::Read | Kind::Scan => {}
            Kind::Asks if !is_following && self.awaits_remote_writes(session, entry) => {}
            Kind::Watch if session.term().is_some() => {}
            Kind::Watch if is_following => return Some(Route::refuse(LOCAL_WATCH)),
            Kind::Watch if session.is_homed() => {}
            Kind::Watch => return Some(Route::refuse(WATCH)),
            Kind::End if crate::worker::route::kind::needs_leader(session, entry) => {}
            _ => return None,
        }
        if is_following {
            // Only a region's leader receives the other regions' logs.
            return needs_leader.then(|| self.route_to_leader(kind));
        }
        let about = session.freshness.as_ref().and_then(|freshness| freshness.shards);
        let partitions = about.unwrap_or(merging.quorum_marks().served());
        let reads = merging.quorum_marks().effective(Quorums { reads, writes }, partitions).reads;
        let needed = Quorums { reads, writes: if is_write { writes } else { reads } };
        let (marks, clearance) = (merging.quorum_marks(), &mut self.state.clearance);
        if let Some(lack) = clearance.unavailable(marks, (needed, is_write), partitions) {
            return Some(self.route_without_quorum(merging, session, needed, &lack));
        }
        if is_write {
            clearance.on_write(self.replica, partitions);
        }
        let skips = if is_write { Defect::WriteSkipsBarrier } else { Defect::ReadSkipsBarrier };
        if reads <= 1 || session.has_majority_home() || is_planted(skips) {
            return None;
        }
        let renew = || {
            if marks.request_barrier(reads, partitions).1 {
                self.node.post.wake_peers();
            }
        };
        if clearance.is_leased(self.replica, (reads, partitions), renew) {
            session.freshness.iter_mut().for_each(|freshness| freshness.waits_since_ms = None);
            return None;
        }
        self.await_answers(session, reads, partitions)
    }

    /// Refuses a command for which too few replicas are reachable, unless more may be soon.
    #[cold]
    fn route_without_quorum(
        &mut self,
        merging: &Merging,
        session: &mut Session,
        needed: Quorums,
        lack: &Unavailable,
    ) -> Route {
        // With sloppy quorums, nodes in any zone can stand in for unreachable replicas.
        let is_sloppy = self.replica.settings.replication.sloppy.load(Relaxed);
        let may_come = !lack.need.is_local
            && merging.quorum_marks().unavailable(needed, Shards::COMMON).is_none();
        if self.awaits_first_links() || is_sloppy && may_come && self.waits_for_others(session) {
            return Route::Wait;
        }
        Route::refuse(Refusal::NoQuorum.with(&[&lack]))
    }

    /// Delays a command while this node takes back keys that a deposed primary has written.
    #[inline]
    fn await_correction(
        &mut self,
        merging: &Merging,
        session: &mut Session,
        entry: &Entry,
        writes: u8,
    ) -> Option<Route> {
        self.replica.keyspace.provisional().filter(|it| !it.tainted().is_empty())?;
        let kind = kind_for_quorums(entry);
        let uses_keys = matches!(kind, Kind::Write | Kind::Read | Kind::Scan | Kind::Watch)
            || (kind == Kind::End && crate::worker::route::kind::needs_leader(session, entry));
        let partitions = session.freshness.as_ref().and_then(|it| it.shards).unwrap_or(Shards::ALL);
        let correcting = merging.correcting(self.replica, writes, is_write(session, entry, kind));
        if !uses_keys || correcting.among(partitions).is_empty() {
            return None;
        }
        if !merging.is_majority(writes) {
            self.retry_later();
            return Some(Route::Wait);
        }
        Some(if self.waits_for_others(session) {
            Route::Wait
        } else {
            Route::refuse(Refusal::Uncorrected)
        })
    }

    /// Delays a command until a read quorum has sent everything that it held for these partitions
    /// when the command arrived.
    pub(super) fn await_answers(
        &mut self,
        session: &mut Session,
        reads: u8,
        partitions: Shards,
    ) -> Option<Route> {
        let merging = &self.replica.merging;
        let (is_pipelined, is_primary) = (session.is_pipelined, session.term().is_some());
        let freshness = session.freshness.get_or_insert_default();
        let is_recent = self.executor.now_ms().abs_diff(freshness.used_ms) < BARRIER_REUSE_MS;
        let age_ms = self.executor.now_ms().abs_diff(freshness.asked_ms);
        let is_requested = merging.quorum_marks().is_current(freshness.question)
            && !(is_primary && age_ms >= PRIMARY_BARRIER_MS_MAX)
            && (is_recent || freshness.waits_since_ms.is_some());
        if !is_requested || !freshness.asked_about.includes(partitions) {
            // The barrier also covers the pipeline's later commands. At first it expects them in
            // the partitions that the session has used, because each partition adds peers to ask.
            let used = freshness.used_partitions;
            let likely = if is_requested || used.is_empty() { Shards::ALL } else { used };
            // It could miss the writes that are in flight on other nodes.
            let later = merging
                .quorum_marks()
                .served()
                .among(likely)
                .without(session.shards_in_flight(self.node.id));
            let freshness = session.freshness.get_or_insert_default();
            let about = if is_pipelined { later.with(partitions) } else { partitions };
            let (question, is_new) = merging.quorum_marks().request_barrier(reads, about);
            freshness.question = question;
            freshness.asked_about = about;
            freshness.asked_ms = self.executor.now_ms();
            // The sender may have taken the barrier without this request.
            if is_new && merging.quorum_marks().was_sent(question) {
                self.node.post.wake_peers();
            }
        }
        let freshness = session.freshness.get_or_insert_default();
        freshness.used_partitions = freshness.used_partitions.with(partitions);
        let barrier = (freshness.question, freshness.asked_about);
        if self.state.clearance.has_answer(merging.quorum_marks(), (reads, partitions), barrier) {
            // This node may have been paused since, while a key was renewed elsewhere.
            self.executor.set_confirmed_ms(freshness.asked_ms);
            freshness.used_ms = self.executor.now_ms();
            freshness.waits_since_ms = None;
            return None;
        }
        self.state.awaits_barrier = true;
        if self.waits_for_others(session) {
            self.wait_for(Barrier::Quorum(QuorumWait { barrier: barrier.0, reads, partitions }));
            return Some(Route::Wait);
        }
        session.on_received();
        let quorum = merging.quorum_marks();
        // A larger or a zone's quorum can be late while the usual one works.
        if reads == self.replica.quorums().reads {
            quorum.on_barrier_late(barrier.0, partitions);
        }
        Some(Route::refuse(Refusal::ReadQuorumLate.with(&[&quorum.need(reads)])))
    }

    /// Whether the read barrier is still unanswered, and may yet be.
    pub(in crate::worker::route) fn keeps_waiting_for_quorum(&mut self, wait: QuorumWait) -> bool {
        let QuorumWait { barrier, reads, partitions } = wait;
        let marks = self.replica.merging.quorum_marks();
        let keeps_waiting = marks.answered(reads.into(), partitions) < barrier
            && marks.is_current(barrier)
            && marks.unavailable(Quorums { reads, writes: reads }, partitions).is_none();
        self.state.awaits_barrier |= keeps_waiting;
        keeps_waiting
    }

    /// Whether the sender must run for the read barrier that this turn's commands share.
    pub(crate) fn take_due_barrier(&mut self) -> bool {
        std::mem::take(&mut self.state.awaits_barrier)
            && self.replica.merging.quorum_marks().is_barrier_due()
    }

    /// Whether the node has only just started, so that a missing quorum means that its links are
    /// still connecting. If so, the command must be retried.
    pub(super) fn awaits_first_links(&mut self) -> bool {
        let waits =
            self.executor.now_ms().abs_diff(self.node.counters.started_ms()) < FIRST_LINKS_MS;
        if waits {
            self.retry_later();
        }
        waits
    }

    /// Whether the command may keep waiting for other replicas. The wait has a timeout.
    pub(in crate::worker::route) fn waits_for_others(&mut self, session: &mut Session) -> bool {
        let timeout_ms = match self.replica.settings.freshness.ack_timeout_ms.load(Relaxed) {
            0 => u64::MAX,
            millis => millis,
        };
        let waits = self.wait_or_forward(session, timeout_ms) == ReadRoute::Wait;
        if waits {
            self.expect_change();
        }
        waits
    }
}
