//! Admission by role: handles commands while the node is not the leader or may not write.
//!
//! A follower forwards writes and transactions to the leader, and serves reads once it is fresh enough. While there is
//! no leader, data commands wait for a limited time, and then run here or on the new leader.
//!
//! Invariants: only the leader changes data. Replies keep the order of the commands, so after a forwarded command,
//! later ones are forwarded too or wait.

mod kind;
mod peer;
mod transaction;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::NodeId;
use trefoil_commands::{Flags, stream_read_blocks};
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::regions::Home;
use trefoil_replica::replication::Role;
use trefoil_replication::single_leader::Consistency;
use trefoil_store::slot::slot_of;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::{LOST, Ran, Worker};
use crate::session::{ForwardedRequest, Restrictions, Session};
use crate::table::Entry;
use crate::worker::Flow;
use crate::worker::follower_read::ReadRoute;

pub(super) use kind::{Kind, is_about_connection};
pub use peer::NOT_DONE;

const NOREPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
const LOADING: &str = "LOADING Redis is loading the dataset in memory";
const RECOVERING: &str = "LOADING this leader did not shut down cleanly and is checking its followers for newer \
     records";
const DEPOSED: &str =
    "MASTERDOWN this node was replaced as leader; point it at the new leader with REPLICAOF";
const NO_LEADER: &str = "MASTERDOWN this follower does not know its leader yet; nothing was done";
pub(super) const STALE: &str =
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
pub(super) const READONLY: &str = "READONLY You can't write against a read only replica.";
pub(super) const SCAN_BEHIND: &str = "MASTERDOWN this follower lags behind the session, and a SCAN cannot continue on another \
     node; nothing was done";
pub(super) const LAPSED: &str =
    "MASTERDOWN this node has lost contact with the majority of the cluster; nothing was done";
const WITNESS: &str =
    "ERR this node is a witness and holds no data; connect to a data node (see CLUSTER NODES)";
const UNLED: &str = "MASTERDOWN there is currently no leader; nothing was done";
/// The error for blocked clients when the role changes.
pub const UNBLOCKED: &str = "UNBLOCKED force unblock from blocking operation, instance state changed \
                                    (master -> replica?)";
const NOT_EXECUTED: &str =
    "EXECABORT Transaction discarded because of: MASTERDOWN no leader is known; nothing was done";
const NOT_QUEUED: &str = "ERR on a follower this command is not allowed within MULTI, because it acts on the local \
     node or connection";

/// The most forwarded commands in flight for one connection.
const IN_FLIGHT_MAX: u32 = 1_024;
/// The most bytes of such commands kept for resending. Further commands wait.
const KEPT_BYTES_MAX: usize = 1 << 20;

impl Worker {
    /// Returns the command's outcome if the session or the role prevents it from running normally.
    pub(super) fn admit_by_role(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if self.node.settings.replication.is_witness() {
            return self.admit_idle(session, entry, WITNESS, out);
        }
        if let Some(ran) = self.admit_by_slot(session, entry, args, out) {
            return Some(ran);
        }
        let role = self.node.replication.role();
        if role != Role::Leading
            && let Some(ran) = self.unblock(session, entry, out)
        {
            return Some(ran);
        }
        match role {
            Role::Leading => self
                .admit_by_primary(session, entry, args, out)
                .or_else(|| self.admit_by_place(session, entry, args, out))
                .or_else(|| self.admit_leading(session, entry, out)),
            Role::Following => self.admit_following(session, entry, args, out),
            Role::Loading if self.node.replication.leader().is_some() => {
                self.admit_following(session, entry, args, out)
            }
            Role::Loading => self.admit_idle(session, entry, LOADING, out),
            Role::Recovering => self.admit_idle(session, entry, RECOVERING, out),
            Role::Deposed if self.node.control_plane.is_managed() => {
                self.admit_unled(session, entry, UNLED, out)
            }
            Role::Deposed => self.admit_idle(session, entry, DEPOSED, out),
        }
    }

    /// Ends a WAIT or WAITAOF after a role change. It is forwarded only if the new leader certainly has the awaited
    /// record.
    fn unblock(&mut self, session: &mut Session, entry: &Entry, out: &mut ReplyBuf) -> Option<Ran> {
        if session.waiting.is_none() || Kind::of(entry) != Kind::Asks {
            return None;
        }
        let waiting = session.waiting.take()?;
        if waiting.target <= self.node.replication.final_commit(waiting.role_generation) {
            return None;
        }
        Some(self.turn_down(session, entry, UNBLOCKED, out))
    }

    /// Holds data commands for a limited time while a leader is being elected.
    fn admit_unled(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Some(Ran::independent(Flow::Retry));
        }
        session.abandon_leader();
        if !needs_leader(session, entry) {
            return None;
        }
        if self.may_wait_for_leader() {
            return Some(Ran::independent(Flow::Retry));
        }
        self.refuse_unled(session, entry, text, out)
    }

    /// Refuses a command that has waited too long for a leader.
    fn refuse_unled(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if entry.spec.name != "exec" {
            return Some(self.turn_down(session, entry, text, out));
        }
        session.abandon_leader();
        session.reset_transaction();
        Some(self.turn_down(session, entry, NOT_EXECUTED, out))
    }

    /// Whether a command may keep waiting for a leader, or for the leader's followers.
    pub(super) fn may_wait_for_leader(&mut self) -> bool {
        if !self.node.control_plane.is_managed() {
            return false;
        }
        let now_ms = self.writer.now_ms;
        let since_ms = *self.unled_since_ms.get_or_insert(now_ms);
        self.expect_change();
        let wait_ms = self.node.settings.freshness.leader_wait_ms.load(Relaxed);
        now_ms.saturating_sub(since_ms) < wait_ms
    }

    /// Resets the no-leader timer once there is a leader.
    #[cold]
    pub(super) fn notice_leader(&mut self) {
        let led = match self.node.replication.role() {
            Role::Leading => {
                let has_lapsed = self.node.control_plane.lease.expired_for_ms().is_some();
                !has_lapsed && !self.node.replication.is_blocked()
            }
            Role::Following => self.follower.leader.is_some(),
            Role::Recovering | Role::Loading | Role::Deposed => false,
        };
        if led {
            self.unled_since_ms = None;
        }
    }

    fn admit_leading(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Some(Ran::independent(Flow::Retry));
        }
        if session.watched_shards().is_none() && session.slot_watch().is_none() {
            session.abandon_leader();
        }
        if self.node.control_plane.lease.expired_for_ms().is_some() && needs_leader(session, entry)
        {
            if self.may_wait_for_leader() {
                return Some(Ran::independent(Flow::Retry));
            }
            return self.refuse_unled(session, entry, LAPSED, out);
        }
        if !self.node.replication.is_blocked() {
            return None;
        }
        let executes = entry.spec.name == "exec"
            && session.queue().is_some_and(|queue| queue.flags().has(Flags::WRITE));
        let writes = entry.spec.flags.has(Flags::WRITE);
        // A new leader's followers are about to connect.
        if (writes || executes) && self.may_wait_for_leader() {
            return Some(Ran::independent(Flow::Retry));
        }
        (writes || executes).then(|| self.turn_down_or_abort(session, entry, NOREPLICAS, out))
    }

    /// Admits only connection and server commands.
    fn admit_idle(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Some(Ran::independent(Flow::Retry));
        }
        session.abandon_leader();
        session.break_transaction();
        match Kind::of(entry) {
            Kind::Local | Kind::Multi | Kind::End | Kind::Unwatch => None,
            _ => Some(self.turn_down(session, entry, text, out)),
        }
    }

    fn admit_following(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let kind = Kind::of(entry);
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Some(self.follow(session, entry, kind, out));
        }
        let at = session.freshness.as_ref().and_then(|freshness| freshness.at);
        // In a sharded cluster, EXEC checks that it goes where the watches are.
        if self.follower.leader.is_some_and(|leader| at != Some(leader))
            && session.slot_watch().is_none()
        {
            session.abandon_leader();
        }
        if session.restrictions.has(Restrictions::IN_MULTI) {
            return self.queue_here(session, entry, kind, out);
        }
        let writes = self.node.settings.freshness.follower_writes();
        let forwards = writes == FollowerWrites::Forward;
        let watches = session.needs_leader();
        match kind {
            Kind::Local if self.alters_shared_policy(entry, args) => {
                Some(self.forward(session, entry, Kind::Write, out))
            }
            Kind::Local | Kind::Multi | Kind::End => None,
            // As on a Redis replica, the script runs until it tries to write.
            Kind::Write if writes == FollowerWrites::Readonly && entry.runs_script() => {
                self.admit_read(session, entry, Kind::Read, out)
            }
            Kind::Write if !forwards => Some(self.refuse_write(session, entry, args, out)),
            // Only the leader wakes blocked clients, so XREAD BLOCK waits there.
            Kind::Read if entry.spec.flags.has(Flags::BLOCKING) && stream_read_blocks(args) => {
                Some(self.forward(session, entry, kind, out))
            }
            Kind::Read | Kind::Scan if !watches => self.admit_read(session, entry, kind, out),
            Kind::Unwatch if !watches => None,
            Kind::Watch if !forwards && !watches => None,
            // Counting the replicas of lost writes would be meaningless.
            Kind::Asks if entry.full_name != "session|route" => {
                Some(match self.check_session(session) {
                    Ok(()) => self.forward(session, entry, kind, out),
                    Err(text) => self.turn_down(session, entry, text, out),
                })
            }
            _ => Some(self.forward(session, entry, kind, out)),
        }
    }

    /// A read is answered here if it can be.
    fn admit_read(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        kind: Kind,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let settings = &self.node.settings.replication;
        if !self.follower.is_linked && !settings.serve_stale_data.load(Relaxed) {
            return Some(self.turn_down(session, entry, STALE, out));
        }
        match self.route_read(session) {
            ReadRoute::Serve => None,
            ReadRoute::Wait => {
                self.expect_change();
                Some(Ran::independent(Flow::Retry))
            }
            ReadRoute::Lost => Some(self.turn_down(session, entry, LOST, out)),
            ReadRoute::Forward if kind == Kind::Scan && !self.asks_leader_always(session) => {
                Some(self.turn_down(session, entry, SCAN_BEHIND, out))
            }
            ReadRoute::Forward => Some(self.forward(session, entry, kind, out)),
        }
    }

    fn asks_leader_always(&self, session: &Session) -> bool {
        session.consistency(&self.node.settings) == Consistency::Linearizable
    }

    /// Handles a command after forwarded ones: it is forwarded too, or waits for their replies.
    fn follow(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        kind: Kind,
        out: &mut ReplyBuf,
    ) -> Ran {
        let writes = self.node.settings.freshness.follower_writes();
        let goes = match kind {
            Kind::Read | Kind::Asks => true,
            Kind::Write | Kind::Watch => writes == FollowerWrites::Forward,
            Kind::Unwatch => session.needs_leader(),
            Kind::Multi | Kind::Scan | Kind::End | Kind::Local => false,
        };
        if goes && self.follower.leader.is_some() {
            return self.forward(session, entry, kind, out);
        }
        Ran::independent(Flow::Retry)
    }

    /// Forwards a command to the leader.
    pub(super) fn forward(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        kind: Kind,
        out: &mut ReplyBuf,
    ) -> Ran {
        let Some(leader) = self.follower.leader else {
            if self.may_wait_for_leader() {
                return Ran::independent(Flow::Retry);
            }
            let text = if kind == Kind::End { NOT_EXECUTED } else { NO_LEADER };
            if kind == Kind::End {
                session.abandon_leader();
                session.reset_transaction();
            }
            return self.turn_down(session, entry, text, out);
        };
        self.send_to(session, entry, kind, (leader, None))
    }

    /// Forwards a command to the leader or to a replica of its shard.
    pub(super) fn send_to(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        kind: Kind,
        (to, home): (NodeId, Option<Arc<Home>>),
    ) -> Ran {
        if session.is_backing_off(to, self.writer.now_ms) {
            self.expect_change();
            self.puts_off = true;
            return Ran::independent(Flow::Retry);
        }
        let freshness = session.freshness.get_or_insert_default();
        // Commands in flight on another node must be answered or returned first.
        let waits = freshness.in_flight > 0 && freshness.at != Some(to);
        if waits || freshness.in_flight >= IN_FLIGHT_MAX || freshness.kept_bytes >= KEPT_BYTES_MAX {
            return Ran::independent(Flow::Retry);
        }
        freshness.at = Some(to);
        let watched = session.needs_leader();
        let queue = if kind == Kind::End { session.take_queue() } else { None };
        let selects = queue.as_ref().map(|queue| queue.db()).filter(|&db| db != session.db);
        let forwarded = ForwardedRequest {
            to,
            home,
            heard: true,
            writes: matches!(kind, Kind::Write | Kind::End),
            patient: entry.spec.flags.has(Flags::BLOCKING),
            queue,
            watched: watched && kind == Kind::End,
            spread: None,
            selects,
        };
        match kind {
            Kind::Watch => session.begin_watching(),
            Kind::End | Kind::Unwatch => session.end_watching(),
            _ => {}
        }
        session.freshness.get_or_insert_default().forwarded = Some(forwarded);
        Ran::independent(Flow::Forward)
    }

    fn refuse_write(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Ran {
        let writes = self.node.settings.freshness.follower_writes();
        let link = self.node.replication.leader();
        match link {
            Some(link) if writes == FollowerWrites::Moved => {
                let key = entry.key_indexes(args).next();
                let slot = key.map_or(0, |at| slot_of(args.get(at)));
                let port = self.node.leader_port_for_client(&link, session.record.local);
                let text = format!("MOVED {slot} {}:{port}", link.host);
                self.turn_down(session, entry, &text, out)
            }
            _ => self.turn_down(session, entry, READONLY, out),
        }
    }

    /// Refuses an unknown command or a wrong number of arguments, in reply order.
    #[cold]
    pub(super) fn refuse_mistake(
        &mut self,
        session: &mut Session,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Ran {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Ran::independent(Flow::Retry);
        }
        self.reject(session, text, out)
    }

    /// Refuses a command, and marks an open transaction as failed.
    pub(super) fn turn_down(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Ran {
        self.calls[usize::from(entry.id)].rejected.add(1);
        self.reject(session, text, out)
    }

    /// Like `turn_down`, but a refused EXEC also ends its transaction.
    pub(super) fn turn_down_or_abort(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Ran {
        if entry.spec.name != "exec" {
            return self.turn_down(session, entry, text, out);
        }
        session.reset_transaction();
        let text = format!("EXECABORT Transaction discarded because of: {text}");
        self.turn_down(session, entry, &text, out)
    }
}

/// Whether a command accesses data and so needs a leader. Queueing it inside MULTI does not.
pub(super) fn needs_leader(session: &Session, entry: &Entry) -> bool {
    let is_queued = session.restrictions.has(Restrictions::IN_MULTI)
        && !entry.spec.flags.has(Flags::NOT_QUEUED);
    match Kind::of(entry) {
        Kind::Write | Kind::Read | Kind::Scan | Kind::Watch | Kind::Asks => !is_queued,
        Kind::End if entry.spec.name == "exec" => {
            session.queue().is_some_and(|queue| !queue.is_broken())
        }
        Kind::End | Kind::Multi | Kind::Unwatch | Kind::Local => false,
    }
}
