//! Holds a consumer's command back while this node would refuse it because of an outage, and checks
//! a pop that was blocked on a lost primary. `session::outage` decides who waits.

use trefoil_clock::Lsn;
use trefoil_commands::{Access, RouteClass, key_accesses};
use trefoil_replication::single_leader::Consistency;
use trefoil_store::Kind;
use trefoil_wire::refusal::{ErrorReply, Outage, Refusal};
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::dispatch::Command;
use super::{Flow, Worker};
use crate::clients::Wait;
use crate::session::{Restrictions, Session, Waiting};

/// How often a command that is held back is routed again.
const RETRY_MS: u64 = 50;

impl Worker {
    /// Returns what happens to a command in place of `error`, or `None` if it gets the error.
    #[cold]
    pub(super) fn withhold(
        &mut self,
        session: &mut Session,
        error: &ErrorReply,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        if self.is_in_exec() || session.restrictions.has(Restrictions::IN_FLIGHT) {
            return None;
        }
        let is_in_doubt = is_in_doubt(session) && !session.is_peer();
        if !is_in_doubt && !session.waits_out_outages(&self.node) {
            return None;
        }
        let is_exec = session.is_running(RouteClass::Exec);
        let closes = match error.outage() {
            // Routing may have failed the open transaction already.
            Some(Outage::Unavailable)
                if session.queue().is_none_or(|queue| is_exec && !queue.is_broken()) =>
            {
                return Some(self.hold_back(session, out));
            }
            Some(Outage::Leaving) => session.blocking_call().is_some_and(|it| it.is_interrupted),
            _ => session.closes_on(&self.node, error),
        };
        (closes || is_in_doubt).then(|| self.close_instead(session, error))
    }

    /// Lets the current command wait for the end of an outage, or of its own timeout.
    pub(super) fn hold_back(&mut self, session: &mut Session, out: &mut ReplyBuf) -> Flow {
        let (now_ms, is_in_doubt) = (self.now_ms(), is_in_doubt(session));
        let timeout_ms = session.blocking_call().map(|call| {
            call.is_interrupted = true;
            call.until_ms()
        });
        // A linearizable command outlasts its timeout. Nil would claim that the keys are empty, and
        // a closed connection that the command may have taken an element.
        let may_time_out = !is_in_doubt
            && session.consistency(&self.replica.settings) != Consistency::Linearizable;
        if may_time_out && timeout_ms.is_some_and(|until_ms| now_ms >= until_ms) {
            Reply::new(out, session.protocol).null_array();
            return Flow::Continue;
        }
        // A WAIT that was in progress starts again.
        session.waiting = None;
        let mut waiting = Waiting::new(now_ms + RETRY_MS, Lsn::ZERO, &self.node.counters.waiting);
        waiting.is_held_back = true;
        if timeout_ms.is_some() {
            waiting = waiting.unblockable_through(&session.record);
        }
        session.waiting = Some(Box::new(waiting));
        session.restrictions.set(Restrictions::WAITS);
        Flow::Wait
    }

    /// Ends one pause of [`Worker::hold_back`]. Returns `None` if the command must be routed again.
    pub(super) fn resume_held_back(
        &mut self,
        session: &mut Session,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let how = session.record.end_waiting();
        session.waiting = None;
        session.restrictions.clear(Restrictions::WAITS);
        match how {
            Wait::None | Wait::Waits => None,
            _ if is_in_doubt(session) => {
                Some(self.close_instead(session, &Refusal::PopLostPrimary.into()))
            }
            Wait::Refused => Some(self.refuse(session, Refusal::UnblockedByClient.text(), out)),
            Wait::TimedOut => {
                Reply::new(out, session.protocol).null_array();
                Some(Flow::Continue)
            }
        }
    }

    /// Lets a pop that was blocked on a lost primary run here only if that cannot lose an element.
    /// This node's term began with all writes that earlier primaries had confirmed.
    pub(super) fn settle_doubt(
        &mut self,
        session: &mut Session,
        command @ Command { entry, args }: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let mark = session.blocking_call()?.doubt?;
        let Some(elements) = self.count_poppable(session.db, command) else {
            return Some(Flow::Retry);
        };
        let merging = &self.replica.merging;
        let keys = entry.key_indexes(args).map(|at| args.get(at));
        let may_run = if !self.replica.topology().merges() {
            false
        } else if mark.member == merging.map().own() {
            // Only a relay has failed. Its stream may seem alive, with the first attempt on it.
            self.node.waiters.marked.end(mark.pop, &*self.node.post)
        } else {
            let generation = self.replica.replication.role_generation();
            // The old primary may have taken an element without any other replica knowing. Of
            // several elements, this run could take another, and nobody would get the first.
            session.term().is_some()
                && elements <= 1
                && merging.queue_changes().are_unchanged(generation, mark.member, mark.until, keys)
        };
        if may_run {
            session.blocking_call()?.doubt = None;
            return None;
        }
        Some(self.refuse_or_abort(session, entry, Refusal::PopLostPrimary.into(), out))
    }

    /// The elements of the lists and sorted sets that a command pops from. A stream keeps the
    /// entries that it delivers. Returns `None` while the worker may not read keys.
    fn count_poppable(&mut self, db: u8, Command { entry, args }: Command<'_>) -> Option<u64> {
        let mut reader = self.executor.reader()?;
        let sources = key_accesses(&entry.spec, args).filter(|(_, it)| *it == Access::ReadDelete);
        let lens = sources.filter_map(|(at, _)| {
            let key = reader.keyspace().key(args.get(at));
            let value = reader.key(db, &key).peek_collection(&key)?;
            matches!(value.kind(), Kind::List | Kind::SortedSet).then(|| value.len())
        });
        Some(lens.sum())
    }

    pub(super) fn close_instead(&self, session: &Session, error: &ErrorReply) -> Flow {
        session.on_closed_by_outage(&self.node, error);
        Flow::Close
    }
}

fn is_in_doubt(session: &mut Session) -> bool {
    session.blocking_call().is_some_and(|call| call.doubt.is_some())
}
