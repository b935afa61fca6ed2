//! Starts and ends the wait of a blocking command.
//!
//! The command stays with its connection and runs again when the wait ends. A stored reply is
//! delivered before any other check, even during a pause or after a role change, because its
//! element has already been popped.

use std::sync::Arc;
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Flags, Wait};
use trefoil_store::txn::Txn;
use trefoil_wire::refusal::{ErrorReply, Refusal};
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::Worker;
use super::dispatch::Command;
use crate::clients::Mark;
use crate::node::Node;
use crate::session::{Restrictions, Session, Suspended, Waiting};
use crate::table::Run;
use crate::waiters::{Answer, Request, State, Waiter};
use crate::worker::Flow;

/// How often a pinned read checks whether its starting point is committed.
const START_CHECK_MS: u64 = 20;

/// Blocks a session whose command found nothing. The transaction still holds the keys' locks.
#[cold]
pub(super) fn begin_to_wait(
    node: &Node,
    session: &mut Session,
    txn: &mut Txn<'_>,
    request: Request,
    is_pinned: bool,
    wait: Wait,
    now_ms: u64,
) {
    assert!(
        matches!(session.suspended, None | Some(Suspended::Blocking(_))),
        "a command that blocks has no other state"
    );
    assert!(
        session.waiting.as_ref().is_none_or(|waiting| waiting.waiter.is_none()),
        "a client is withdrawn from its queues before it blocks again"
    );
    let until_ms = wait.timeout_ms.map_or(u64::MAX, |timeout_ms| now_ms.saturating_add(timeout_ms));
    let earlier = session.blocking_call().filter(|call| call.is_interrupted);
    let until_ms = earlier.map_or(until_ms, |call| call.until_ms().min(until_ms));
    let mut waiter = Waiter::new((session.address, session.db, session.protocol), request, wait);
    waiter.term = session.term();
    waiter.lacks_majority = session.lacks_majority(node, waiter.request.entry);
    waiter.author = session.author();
    if waiter.request.entry.spec.flags.has(Flags::WRITE) {
        waiter.journal.clone_from(&session.journal);
    }
    if let Some(due_ms) = waiter.keys().filter_map(|key| waiter.due_ms_of(txn, key)).min() {
        waiter.run_again_by(due_ms);
    }
    let waiter = Arc::new(waiter);
    node.replica.keyspace.begin_to_wait();
    if !is_planted(Defect::WaiterForgotten) {
        node.waiters.add(&waiter);
    }
    let mut waiting = Waiting::new(until_ms, Lsn::ZERO, &node.counters.waiting);
    waiting.role_generation = node.replica.replication.role_generation();
    waiting.due_ms = waiter.due_ms();
    waiting.waiter = Some(waiter);
    waiting.replaces_input = is_pinned;
    session.waiting = Some(Box::new(waiting));
    session.restrictions.set(Restrictions::WAITS);
    session.record.mark(Mark::BLOCKED);
}

impl Session {
    /// Withdraws the session's blocked command. Returns the waiter if it already has another
    /// outcome.
    pub(super) fn end_waiting(&mut self, node: &Node) -> Option<Arc<Waiter>> {
        let waiter = self.waiting.as_mut()?.waiter.take()?;
        assert!(self.restrictions.has(Restrictions::WAITS), "a blocked command is screened");
        self.waiting = None;
        self.restrictions.clear(Restrictions::WAITS);
        self.record.unmark(Mark::BLOCKED);
        waiter.claim(State::Withdrawn);
        node.waiters.remove(&waiter);
        node.replica.keyspace.end_waiting();
        Some(waiter)
    }
}

impl Worker {
    /// Starts the timeout of a command that may block. Refuses a read that could skip entries.
    #[inline]
    pub(super) fn begin_blocking(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        if !entry.spec.flags.has(Flags::BLOCKING) {
            return None;
        }
        session.begin_blocking(entry, args, self.now_ms());
        let error = Refusal::UnblockedWithoutStart;
        session.has_lost_start(self.now_ms()).then(|| self.reject(session, error.text(), out))
    }

    /// Parks a command that has blocked after it has `read` the data up to that record.
    pub(super) fn on_blocked(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        read: Lsn,
    ) -> Flow {
        let ran = Duration::from_nanos(self.stats.on_blocked(entry, session, args));
        let waiting = session.waiting.as_mut().expect("the command has begun to wait");
        waiting.ran = ran;
        if waiting.replaces_input {
            waiting.target = read;
            self.await_start(waiting);
            session.blocking_call().into_iter().for_each(|call| call.unpinned = None);
        }
        Flow::Wait
    }

    /// Clears the record up to which a pinned read has seen the data, once that is committed. Until
    /// then, the read is checked again at intervals.
    fn await_start(&self, waiting: &mut Waiting) {
        if waiting.target == Lsn::ZERO {
            return;
        }
        if self.replica.released_in(waiting.role_generation, None) >= Some(waiting.target) {
            waiting.target = Lsn::ZERO;
        } else {
            waiting.due_ms = waiting.due_ms.min(self.now_ms() + START_CHECK_MS);
        }
    }

    /// Continues a suspended or blocked command. Returns `None` if it must run again.
    #[cold]
    pub(super) fn resume(
        &mut self,
        session: &mut Session,
        command: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        if !self.executor.may_touch_data() {
            // The role may be about to change.
            return Some(Flow::Retry);
        }
        match &session.suspended {
            _ if session.waiting.as_ref().is_some_and(|waiting| waiting.is_held_back) => {
                self.resume_held_back(session, out)
            }
            Some(Suspended::Migration(_)) => Some(self.resume_migration(session, command, out)),
            Some(Suspended::Long(completion)) => {
                let completion = Arc::clone(completion);
                self.resume_long(session, command, &completion, out)
            }
            _ if session.pending_change_read().is_some()
                && matches!(command.entry.run, Run::Node(_)) =>
            {
                Some(self.run_node(session, command, out))
            }
            _ => self.resume_blocked(session, command, out),
        }
    }

    fn resume_blocked(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let waiting = session.waiting.as_mut()?;
        let (waiter, mut ran) = (Arc::clone(waiting.waiter.as_ref()?), waiting.ran);
        waiting.due_ms = waiter.due_ms();
        let replication = &self.replica.replication;
        let is_deposed =
            waiting.role_generation != replication.role_generation() || !replication.is_leading();
        // A read was pinned to an entry that may be lost, and whose id can then be used again.
        let has_lost_start =
            is_deposed && waiting.target > replication.final_commit(waiting.role_generation);
        if is_deposed {
            waiter.claim(State::Withdrawn);
        } else if self.now_ms() >= waiting.until_ms {
            waiter.claim(State::TimedOut);
        } else if self.now_ms() >= waiting.due_ms {
            // No other write has been admitted for it, so the command goes through admission again.
            waiter.claim(State::Withdrawn);
        }
        self.await_start(waiting);
        let answer = waiter.take_answer();
        let state = waiter.state();
        if state == State::Waiting || (state == State::Served && answer.is_none()) {
            return Some(Flow::Wait);
        }
        session.end_waiting(&self.node);
        let flow = match (state, answer) {
            (_, Some(_)) if is_planted(Defect::ServedReplyDropped) => return None,
            (_, Some(answer)) => {
                assert_eq!(state, State::Served, "only a served client has an answer");
                ran += answer.took;
                if answer.reply.starts_with(b"-") {
                    self.stats.on_failed(entry);
                }
                self.pass_on(session, &answer, out)
            }
            (State::Withdrawn, None) if has_lost_start => {
                self.refuse(session, Refusal::UnblockedWithoutStart.text(), out)
            }
            (State::Withdrawn, None) => {
                session.blocking_call()?.is_interrupted = true;
                return None;
            }
            (State::Refused, None) => self.refuse(session, Refusal::UnblockedByClient.text(), out),
            (_, None) => {
                Reply::new(out, session.protocol).null_array();
                Flow::Continue
            }
        };
        self.stats.on_unblocked(entry, session, args, ran.as_nanos() as u64);
        Some(flow)
    }

    /// Delivers a reply from another worker, unless its record may have been lost in a role change.
    fn pass_on(&mut self, session: &mut Session, answer: &Answer, out: &mut ReplyBuf) -> Flow {
        let replication = &self.replica.replication;
        let is_of_now = answer.role_generation == replication.role_generation();
        if !is_of_now && answer.depends_on > replication.final_commit(answer.role_generation) {
            return match session.journal {
                // The forwarding node asks the next leader.
                Some(_) => Flow::Close,
                None => self.doubt_pop(session, out),
            };
        }
        if self.replica.may_show_void(session.write_quorum(), answer.corrections) {
            return self.doubt_pop(session, out);
        }
        out.extend(&answer.reply);
        self.executor.depend_on(if is_of_now { answer.depends_on } else { Lsn::ZERO });
        Flow::Continue
    }

    /// Ends a pop whose element was taken by a record that may not survive.
    fn doubt_pop(&mut self, session: &mut Session, out: &mut ReplyBuf) -> Flow {
        let error = ErrorReply::from(Refusal::PopLostLeader);
        let withheld = self.withhold(session, &error, out);
        withheld.unwrap_or_else(|| self.refuse(session, error.text(), out))
    }
}
