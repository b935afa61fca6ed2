//! Starts and ends the wait of a blocking command.
//!
//! The command stays with its connection and runs again when the wait ends. A stored reply is
//! delivered before any other check, even during a pause or after a role change, because its
//! element has already been popped.

use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_commands::{Flags, Wait};
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::{Ran, UNDER_LEASE, Worker};
use crate::clients::Mark;
use crate::node::Node;
use crate::session::{Restrictions, Session, Waiting};
use crate::table::Entry;
use crate::waiters::{Answer, Request, State, Waiter};
use crate::worker::Flow;

/// The reply to a command ended by CLIENT UNBLOCK with ERROR.
pub const UNBLOCKED_BY_CLIENT: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
const UNKNOWN: &str = "UNKNOWN the leader changed after the command ran; the element may or may not have been \
     removed";

/// Blocks a session whose command found nothing. The transaction still holds the keys' locks.
#[cold]
pub(super) fn begin_to_wait(
    node: &Node,
    session: &mut Session,
    request: Request,
    wait: Wait,
    now_ms: u64,
) {
    let until_ms = wait.timeout_ms.map_or(u64::MAX, |timeout_ms| now_ms.saturating_add(timeout_ms));
    let mut waiter = Waiter::new((session.address, session.db, session.protocol), request, wait);
    waiter.term = session.term();
    if waiter.request.entry.spec.flags.has(Flags::WRITE) {
        waiter.journal.clone_from(&session.journal);
    }
    let waiter = Arc::new(waiter);
    node.keyspace.begin_to_wait();
    node.waiters.add(&waiter);
    let mut waiting = Waiting::new(until_ms, Lsn::ZERO, &node.counters.waiting);
    waiting.role_generation = node.replication.role_generation();
    waiting.waiter = Some(waiter);
    session.waiting = Some(Box::new(waiting));
    session.restrictions.set(Restrictions::WAITS);
    session.record.mark(Mark::BLOCKED);
}

impl Session {
    /// Withdraws the session's blocked command. Returns the waiter if it already has another
    /// outcome.
    pub(super) fn end_waiting(&mut self, node: &Node) -> Option<Arc<Waiter>> {
        let waiter = self.waiting.as_mut()?.waiter.take()?;
        self.waiting = None;
        self.restrictions.clear(Restrictions::WAITS);
        self.record.unmark(Mark::BLOCKED);
        waiter.claim(State::Withdrawn);
        node.waiters.remove(&waiter);
        node.keyspace.end_waiting();
        Some(waiter)
    }
}

impl Worker {
    /// Handles the outcome of a blocked command. Returns `None` if the command must run again.
    #[cold]
    pub(super) fn resume(
        &mut self,
        session: &mut Session,
        call: (&'static Entry, Args<'_>),
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if !self.pass.is_inside() {
            // The role may be about to change.
            return Some(Ran::independent(Flow::Retry));
        }
        let resumed = self.resume_migration(session, call, out);
        if let Some(ran) = resumed.or_else(|| self.resume_change_read(session, call, out)) {
            return Some(ran);
        }
        if session.promised.is_some() {
            return self.resume_long(session, call, out);
        }
        let waiting = session.waiting.as_ref()?;
        let waiter = Arc::clone(waiting.waiter.as_ref()?);
        let replication = &self.node.replication;
        if waiting.role_generation != replication.role_generation() || !replication.is_leading() {
            waiter.claim(State::Withdrawn);
        } else if self.writer.now_ms >= waiting.until_ms {
            waiter.claim(State::TimedOut);
        }
        let answer = waiter.take_answer();
        let state = waiter.state();
        if state == State::Waiting || (state == State::Served && answer.is_none()) {
            return Some(Ran::independent(Flow::Wait));
        }
        session.end_waiting(&self.node);
        match (state, answer) {
            (_, Some(answer)) => return Some(self.pass_on(session, &answer, out)),
            (State::Withdrawn, None) => return None,
            (State::Refused, None) => return Some(self.refuse(session, UNBLOCKED_BY_CLIENT, out)),
            (_, None) => Reply::new(out, session.protocol).null_array(),
        }
        Some(Ran::independent(Flow::Continue))
    }

    /// Delivers a reply from another worker, unless its record may have been lost in a role change.
    fn pass_on(&mut self, session: &Session, answer: &Answer, out: &mut ReplyBuf) -> Ran {
        let replication = &self.node.replication;
        let is_of_now = answer.role_generation == replication.role_generation();
        if !is_of_now && answer.depends_on > replication.final_commit(answer.role_generation) {
            return match session.journal {
                // The forwarding node asks the next leader.
                Some(_) => Ran::independent(Flow::Close),
                None => self.refuse(session, UNKNOWN, out),
            };
        }
        out.extend(&answer.reply);
        let depends_on = if is_of_now { answer.depends_on } else { Lsn::ZERO };
        let depends_on = if self.leased { depends_on.max(UNDER_LEASE) } else { depends_on };
        Ran { flow: Flow::Continue, depends_on }
    }
}
