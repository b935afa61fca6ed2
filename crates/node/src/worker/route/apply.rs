//! Carries out a [`Route`]: it writes the refusal, or hands the command to the event loop for
//! forwarding.

use std::sync::Arc;

use trefoil_commands::Flags;
use trefoil_wire::Args;
use trefoil_wire::refusal::ErrorReply;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::kind::is_recorded;
use super::state::Steps;
use super::{Command, Kind, LOCAL, Route, Router, Scope, Target};
use crate::fan_out::{Merge, Part, ScatterGather};
use crate::node::Node;
use crate::session::{ForwardedRequest, Restrictions, Session};
use crate::table::Entry;
use crate::worker::{Flow, Worker};

/// The most forwarded commands in flight for one connection.
const IN_FLIGHT_MAX: u32 = 1_024;
/// The most bytes of such commands kept for resending. Further commands wait.
const KEPT_BYTES_MAX: usize = 1 << 20;

impl Worker {
    /// Routes a command. Returns its outcome, or `None` if it runs here and now.
    pub(in crate::worker) fn route_command(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let is_outermost = !self.is_in_exec();
        let mut router = self.router();
        let is_proxy = router.state.steps == Steps::Proxy;
        let obstacle = router
            .redis_source_obstacle(session, entry)
            .or_else(|| is_proxy.then(|| router.cutover_obstacle(session, entry))?)
            .or_else(|| is_outermost.then(|| router.migration_obstacle(session, entry, args))?);
        if let Some(route) = obstacle.or_else(|| router.history_obstacle(session, entry)) {
            return self.apply(session, entry, route, out);
        }
        let command = Command::new(session, entry, args);
        let has_peers = router.state.merges() || router.executor.slots().table.is_some();
        if has_peers && command.follows_forwarded {
            if command.kind == Kind::Multi || session.queue().is_some() {
                if !router.may_pipeline_transaction(session, command) {
                    return Some(Flow::Retry);
                }
                if !command.is_exec() {
                    set_scope(session, &LOCAL);
                    return None;
                }
            }
            if let Some(shards) = router.independent_shards(session, command) {
                return router.fan_out(session, command, shards);
            }
            if session.routes().is_split() {
                return Some(Flow::Retry);
            }
        }
        let route = router.route(session, command);
        // The commands of a transaction keep the scope of its EXEC.
        if !self.is_in_exec() {
            set_scope(session, &route);
        }
        let flow = self.apply(session, entry, route, out)?;
        if has_peers && flow == Flow::Forward {
            self.router().pin_in_order(session, command);
        }
        Some(flow)
    }

    /// Forwards an admitted command to this follower's leader.
    pub(in crate::worker) fn forward(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        kind: Kind,
        out: &mut ReplyBuf,
    ) -> Flow {
        let route = self.router().route_to_leader(kind);
        self.apply(session, entry, route, out).expect("a command for the leader does not run here")
    }

    pub(super) fn apply(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        route: Route,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let follows_forwarded = session.restrictions.has(Restrictions::IN_FLIGHT);
        let last = session
            .freshness
            .as_ref()
            .and_then(|it| Some((it.at?, it.reads_on_follower, it.at_home)));
        let stream_of =
            |target: &Target| (target.node, target.kind == Kind::FollowerRead, target.home);
        let is_interrupted = session.blocking_call().is_some_and(|call| call.is_interrupted);
        Some(match route {
            Route::Local(_) => return None,
            // The client's node may have been told that the command is blocked on this member.
            Route::Forward(_) if is_interrupted && session.is_peer() => {
                self.refuse_peer_commands(session, out)
            }
            Route::Forward(target)
                if !follows_forwarded && session.is_overdue(target.node, self.now_ms()) =>
            {
                self.hold_back(session, out)
            }
            // Commands in flight on another stream must be answered or returned first. After a
            // failover, a proxy's follower and its leader can briefly be the same node.
            Route::Forward(target)
                if self.router().may_send(session, &target)
                    && (!follows_forwarded || last == Some(stream_of(&target))) =>
            {
                let freshness = session.freshness.get_or_insert_default();
                freshness.at = Some(target.node);
                freshness.reads_on_follower = target.kind == Kind::FollowerRead;
                freshness.at_home = target.home;
                send(&self.node, session, entry, target)
            }
            Route::Dismiss => self.refuse_peer_commands(session, out),
            Route::DismissToOwner => self.send_peer_to_owner(session, out),
            Route::Forward(_) | Route::Wait => Flow::Retry,
            // No reply may overtake those of forwarded commands.
            _ if follows_forwarded => Flow::Retry,
            Route::Split(parts) => self.router().send_parts(session, entry, parts),
            Route::Redirect(text) => {
                let error = ErrorReply::from(text);
                let withheld = self.withhold(session, &error, out);
                withheld.unwrap_or_else(|| self.refuse_command(session, entry, error.text(), out))
            }
            Route::Refuse(error) => self.refuse_or_abort(session, entry, error, out),
            Route::AbortWatched => {
                discard(session);
                Reply::new(out, session.protocol).null_array();
                Flow::Continue
            }
        })
    }

    /// Refuses a command, and marks an open transaction as failed. A refused EXEC ends its
    /// transaction. A consumer may wait or be disconnected instead.
    pub(in crate::worker) fn refuse_or_abort(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        error: ErrorReply,
        out: &mut ReplyBuf,
    ) -> Flow {
        if let Some(flow) = self.withhold(session, &error, out) {
            return flow;
        }
        let error = if entry.is_exec() { error.aborting_transaction() } else { error };
        self.refuse_command(session, entry, error.text(), out)
    }

    fn refuse_command(
        &mut self,
        session: &mut Session,
        entry: &Entry,
        text: &str,
        out: &mut ReplyBuf,
    ) -> Flow {
        if session.restrictions.has(Restrictions::IN_FLIGHT) {
            return Flow::Retry;
        }
        if entry.is_exec() {
            discard(session);
        }
        self.stats.on_rejected(entry);
        self.reject(session, text, out)
    }
}

impl Router<'_> {
    /// Whether the session has room for another forwarded command, and is not backing off from the
    /// target.
    pub(super) fn may_send(&mut self, session: &Session, target: &Target) -> bool {
        if session.is_backing_off(target.node, self.executor.now_ms()) {
            self.retry_later();
            return false;
        }
        has_room(session)
    }

    fn send_parts(&mut self, session: &mut Session, entry: &Entry, parts: Vec<Part>) -> Flow {
        if parts
            .iter()
            .any(|part| session.is_backing_off(part.endpoint.node, self.executor.now_ms()))
        {
            self.retry_later();
            return Flow::Retry;
        }
        let first = &parts[0].endpoint;
        let request = ForwardedRequest {
            to: first.node,
            endpoint: Some(Arc::clone(first)),
            home: None,
            heard: true,
            writes: entry.spec.flags.has(Flags::WRITE),
            is_recorded: true,
            may_have_run: false,
            is_timeout_exempt: entry.spec.flags.has(Flags::BLOCKING),
            blocking: None,
            queue: None,
            watched: false,
            is_follower_read: false,
            selects: None,
            deselected: None,
            waiting_prefix: None,
            spread: Some(Box::new(ScatterGather::new(parts, Merge::of(entry.spec.tips)))),
        };
        session.freshness.get_or_insert_default().forwarded = Some(request);
        Flow::Forward
    }
}

/// Whether the session may have another command in flight.
pub(super) fn has_room(session: &Session) -> bool {
    let freshness = session.freshness.as_ref();
    freshness.is_none_or(|it| it.in_flight < IN_FLIGHT_MAX && it.kept_bytes < KEPT_BYTES_MAX)
}

/// Records which replicas must confirm the command's reply.
pub(super) fn set_scope(session: &mut Session, route: &Route) {
    match (route, &mut session.freshness) {
        (Route::Local(scope), freshness) if freshness.is_some() || *scope != Scope::default() => {
            let freshness = freshness.get_or_insert_default();
            freshness.shards = scope.partitions;
            freshness.term = scope.term;
        }
        (_, Some(freshness)) => freshness.term = None,
        (_, None) => {}
    }
}

/// Ends a transaction, and its watches on any node.
fn discard(session: &mut Session) {
    session.abandon_leader();
    session.reset_transaction();
}

/// Hands a command to the event loop.
pub(super) fn send(own: &Node, session: &mut Session, entry: &Entry, target: Target) -> Flow {
    let Target { node, endpoint, home, kind } = target;
    let queue = if kind == Kind::End { session.take_queue() } else { None };
    // Its queue lacks the refused commands, so the target would run only a part of it.
    debug_assert!(
        queue.as_ref().is_none_or(|it| !it.is_broken()),
        "a failed transaction stays here"
    );
    let request = ForwardedRequest {
        to: node,
        endpoint,
        home,
        heard: true,
        writes: matches!(kind, Kind::Write | Kind::End),
        is_recorded: match &queue {
            Some(queue) => {
                queue.calls().all(|it| is_recorded(it.entry) || Kind::of(it.entry) != Kind::Write)
            }
            None => is_recorded(entry) || own.can_repeat_admin_write(entry),
        },
        may_have_run: false,
        is_timeout_exempt: entry.spec.flags.has(Flags::BLOCKING),
        blocking: session.take_blocking_call(),
        selects: queue.as_ref().map(|queue| queue.db()).filter(|&db| db != session.db),
        deselected: None,
        waiting_prefix: None,
        queue,
        watched: session.needs_leader() && kind == Kind::End,
        is_follower_read: kind == Kind::FollowerRead,
        spread: None,
    };
    match kind {
        Kind::Watch => session.begin_watching(),
        Kind::End | Kind::Unwatch => session.end_watching(),
        _ => {}
    }
    session.freshness.get_or_insert_default().forwarded = Some(request);
    Flow::Forward
}
