//! Transactions on a follower. They are queued locally and forwarded whole at EXEC, so a leader change before EXEC does
//! not affect them.
//!
//! Only WATCH is forwarded at once. If the session's forwarding stream is lost after that, EXEC aborts as if a watched
//! key had changed.

use trefoil_commands::Flags;
use trefoil_config::settings::FollowerWrites;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::kind::{Kind, is_about_connection};
use super::{NOT_QUEUED, READONLY};
use crate::session::Session;
use crate::table::Entry;
use crate::worker::follower_read::ReadRoute;
use crate::worker::{Flow, Ran, Worker};

impl Worker {
    /// Handles a command inside a locally queued transaction.
    pub(super) fn queue_here(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        kind: Kind,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let writes = self.node.settings.freshness.follower_writes();
        match entry.spec.name {
            "exec" => self.execute(session, entry, writes, out),
            "quit" | "reset" => None,
            "discard" => {
                session.abandon_leader();
                None
            }
            _ if entry.spec.flags.has(Flags::NO_MULTI) => None,
            _ if kind == Kind::Write && writes != FollowerWrites::Forward => {
                Some(self.turn_down(session, entry, READONLY, out))
            }
            _ if is_about_connection(entry) && writes == FollowerWrites::Forward => {
                Some(self.turn_down(session, entry, NOT_QUEUED, out))
            }
            _ => None,
        }
    }

    /// Routes EXEC. Returns `None` if it runs or fails on this node.
    fn execute(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        writes: FollowerWrites,
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let queue = session.queue()?;
        let (is_broken, flags) = (queue.is_broken(), queue.flags());
        if is_broken {
            session.abandon_leader();
            return None;
        }
        let role_generation = self.node.replication.role_generation();
        let forwards = writes == FollowerWrites::Forward;
        if session.has_lost_watch(role_generation) || (forwards && session.watched() > 0) {
            session.abandon_leader();
            session.reset_transaction();
            Reply::new(out, session.protocol).null_array();
            return Some(Ran::independent(Flow::Continue));
        }
        if forwards || session.needs_leader() {
            let is_ours = queue_is_ours(session);
            if is_ours {
                session.abandon_leader();
                session.break_transaction();
                return None;
            }
            return Some(self.forward(session, entry, Kind::End, out));
        }
        if flags.has(Flags::WRITE) {
            session.break_transaction();
            return None;
        }
        match self.route_read(session) {
            ReadRoute::Serve => None,
            ReadRoute::Wait => {
                self.expect_change();
                Some(Ran::independent(Flow::Retry))
            }
            ReadRoute::Lost | ReadRoute::Forward => {
                session.break_transaction();
                None
            }
        }
    }
}

/// Whether the queue holds a connection or server command from the time when this node was the leader.
fn queue_is_ours(session: &Session) -> bool {
    session.queue().is_some_and(|queue| queue.calls().any(|call| is_about_connection(call.entry)))
}
