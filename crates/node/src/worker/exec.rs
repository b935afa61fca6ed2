//! EXEC: runs the queued commands as one transaction, which is logged as one atomic record.
//!
//! The stripes of all queued and watched keys are locked together. With more than `STRIPES_MAX`
//! stripes, or with a keyspace scan or a server command, EXEC takes the exclusive gate.
//!
//! Invariant: the queue is not consumed before it runs, so EXEC can be retried.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{CommandError, Flags, Traits};
use trefoil_store::txn::{OverBudget, Txn};
use trefoil_wire::Args;
use trefoil_wire::refusal::ErrorReply;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::dispatch::Command;
use super::errors::unknown_command;
use super::executor::{Denial, Intent, Locks, Memory, Progress, Scope, Writes};
use super::route::check_edit;
use super::{Flow, Permit, Worker};
use crate::invoke::{Invocation, takes_memory};
use crate::session::Session;
use crate::session::transaction::{Queue, QueuedCall};
use crate::table::{Entry, Names, Run, TABLE};

/// A record of this size accepts no further commands, because log frames are limited to 4 GiB.
pub const RECORD_LEN_MAX: usize = if cfg!(test) { 1 << 20 } else { 1 << 30 };

const RECORD_TOO_LONG: CommandError =
    CommandError::Other("ERR the transaction's writes exceed the maximum size of a log record");
const BROKEN: CommandError =
    CommandError::Other("EXECABORT Transaction discarded because of previous errors.");
const SELECT_DENIED: CommandError =
    CommandError::Other("NOPERM the command was not run because the SELECT before it was denied");
const TOO_LONG: &str = "ERR the transaction is longer than client-query-buffer-limit";
const CANNOT_WAIT: CommandError =
    CommandError::Other("ERR the command would block, which is not allowed inside a transaction");

impl Worker {
    /// Queues a command inside MULTI, or refuses it and marks the transaction as failed.
    pub(super) fn queue(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Flow {
        if TABLE.is_disabled(&entry.full_name) {
            // A stream has found it as a command that nodes send for themselves, but here it is the
            // client's.
            return self.reject(session, &unknown_command(Names::Client, args), out);
        }
        if entry.spec.flags.has(Flags::NO_MULTI) {
            let name = &entry.full_name;
            let text = format!("ERR Command '{name}' not allowed inside a transaction");
            return self.reject(session, &text, out);
        }
        if let Err(text) = self.check_level(entry) {
            return self.reject(session, &text, out);
        }
        // Queueing takes memory, even for a command that does not write.
        let log = if entry.surely_writes() { self.executor.check_log() } else { Ok(()) };
        if let Err(refusal) = log.and_then(|()| self.executor.check_memory()) {
            return self.reject(session, &self.executor.error(refusal).text(), out);
        }
        if entry.has(Traits::PREPARES_IN_MULTI)
            && self.invoke_node(session, Command { entry, args }, out) == Ok(Flow::Retry)
        {
            return Flow::Retry;
        }
        let bytes_max = self.replica.settings.client_query_buffer_limit.load(Relaxed);
        if let Some(queue) = session.queue_mut() {
            queue.push(entry, args, self.replica.keyspace.databases);
            if queue.memory() as u64 > bytes_max {
                self.node.counters.events.input_limit_disconnections.fetch_add(1, Relaxed);
                session.reset_transaction();
                Reply::new(out, session.protocol).error(TOO_LONG);
                return Flow::Close;
            }
            let queued = queue.len() as i32;
            session.record.queued.store(queued, Relaxed);
        }
        Reply::new(out, session.protocol).simple("QUEUED");
        Flow::Continue
    }

    /// Runs and clears the commands queued since MULTI.
    pub fn exec(
        &mut self,
        session: &mut Session,
        out: &mut ReplyBuf,
    ) -> Result<Flow, CommandError> {
        let Some(queue) = session.queue() else {
            return Err(CommandError::Other("ERR EXEC without MULTI"));
        };
        if queue.is_broken() {
            session.reset_transaction();
            return Err(BROKEN);
        }
        // The member may have begun to leave or been fenced since the commands were queued. Its
        // writes would be acknowledged but never replicated.
        let refusal = queue.calls().find_map(|call| self.refusal_in_region(call.entry));
        if let Some(reason) = refusal {
            session.reset_transaction();
            return Err(aborted(reason.into()));
        }
        let permit = match self.admit_transaction(session, queue) {
            Ok(permit) => permit,
            Err(Denial::Wait) => return Ok(Flow::Retry),
            Err(Denial::Refused(refusal)) => {
                session.reset_transaction();
                return Err(aborted(self.executor.error(refusal)));
            }
        };
        let mut transaction = session.transaction.take().expect("it has a queue");
        session.reset_transaction();
        let queue = transaction.take_queue().expect("it has a queue");
        let keys = queue.calls().flat_map(|QueuedCall { entry, args, .. }| {
            entry.key_indexes(args).map(move |at| args.get(at))
        });
        self.note_keys("multi", transaction.watched_keys().chain(keys));
        let is_lost = transaction.has_lost_watch(self.replica.replication.role_generation());
        let (db, mut flow) = (session.db, Flow::Continue);
        self.transact_nested(permit, db, Scope { session, out }, |worker, txn, scope| {
            if !is_lost && (transaction.is_untouched(txn) || is_planted(Defect::WatchIgnored)) {
                flow = worker.run_queued(scope.session, &queue, txn, scope.out);
            } else {
                if is_planted(Defect::AbortedExecRuns) {
                    worker.run_queued(scope.session, &queue, txn, &mut ReplyBuf::new());
                }
                Reply::new(scope.out, scope.session.protocol).null_array();
            }
            Ok(Progress::<()>::Replied)
        })?;
        Ok(flow)
    }

    fn admit_transaction(&mut self, session: &Session, queue: &Queue) -> Result<Permit, Denial> {
        let flags = queue.flags();
        let writes = match flags.has(Flags::WRITE) {
            // The scripts of such a transaction are not refused halfway for lack of followers.
            true if queue.surely_writes() => Writes::Keys,
            true => Writes::Perhaps,
            false if flags.has(Flags::MAY_REPLICATE) => Writes::Messages,
            false => Writes::Nothing,
        };
        let memory = if flags.has(Flags::DENYOOM) { Memory::Required } else { Memory::Ignored };
        let client = Some(session.address.id);
        let admission =
            self.executor.admit_for(Some(session), Intent { writes, memory, client })?;
        if queue.runs_script() && self.defers_script(session) {
            return Err(Denial::Wait);
        }
        let locks = self.executor.collect_stripes(|keyspace, stripes| {
            session.transaction.iter().for_each(|it| it.watched_stripes(keyspace, stripes));
            queue.stripes(keyspace, stripes);
        });
        self.executor.lock(admission, if queue.needs_gate() { Locks::Gate } else { locks })
    }

    /// The checks that need the locks, and discard the transaction before any of it has run.
    fn check_queue(
        &self,
        session: &Session,
        queue: &Queue,
        txn: &Txn<'_>,
    ) -> Result<(), CommandError> {
        queue.calls().try_for_each(|it| check_edit(&self.node, session, &it, false))?;
        Ok(check_requests(queue, txn)?)
    }

    fn run_queued(
        &mut self,
        session: &mut Session,
        queue: &Queue,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Flow {
        let mut flow = Flow::Continue;
        let (reply_start, mut too_long) = (out.position(), None);
        if let Err(error) = self.check_queue(session, queue, txn) {
            self.refuse(session, &aborted(error).text(), out);
            return flow;
        }
        Reply::new(out, session.protocol).array(queue.len());
        let (mut is_reversible, mut out_of_memory) = (true, None);
        let mut withheld = self.reply_len_withheld(session);
        // Locking the keys is the time of EXEC, not of the first command.
        self.stats.restart_timer();
        for call in queue.calls() {
            let (start, begun) = (out.position(), self.stats.last_lap());
            // A lack of memory discards the transaction, which is possible until it has an effect.
            is_reversible &= txn.stamp().is_none() && matches!(call.entry.run, Run::Data(..));
            if !is_reversible {
                txn.relax_maxmemory();
            }
            let writes = call.entry.spec.flags.has(Flags::WRITE) || call.entry.runs_script();
            // A later write could delete what the refused command should have read or moved.
            let allowed = match out_of_memory.clone().filter(|_| writes) {
                Some(error) => Err(error),
                None => self.authorize_queued(session, call.entry, call.args),
            };
            let result = allowed.and_then(|()| self.run_in_transaction(session, &call, txn, out));
            if result == Ok(Flow::Close) {
                flow = Flow::Close;
            }
            if writes && result.is_ok() {
                let excused = withheld.min(out.position() - start);
                withheld -= excused;
                out.allow_more(excused);
            }
            match result.and_then(|_| Ok(out.check_len()?)) {
                Ok(()) => {}
                // The remaining commands still run, to keep the transaction atomic.
                Err(error @ CommandError::ReplyTooLong) => {
                    out.truncate_to(reply_start);
                    too_long = Some(error);
                }
                Err(error) if is_reversible && error.is_out_of_memory() => {
                    self.fail(call.entry, session, &aborted(error), reply_start, out);
                    return flow;
                }
                Err(error) => {
                    self.fail(call.entry, session, &error, start, out);
                    // An error that a script has made up says nothing about memory.
                    if error.is_out_of_memory() && !call.entry.runs_script() {
                        out_of_memory = Some(error);
                    }
                }
            }
            self.stats.on_ran(call.entry, session, call.args, begun);
            let reply_len = || [0, 0, out.position().saturating_sub(start)];
            self.stats.note_activity(call.entry, session, call.args, reply_len);
        }
        if let Some(error) = too_long {
            out.truncate_to(reply_start);
            self.refuse(session, &error.text(), out);
            flow = self.flow_after(session, &error);
        }
        flow
    }

    /// Runs one command of EXEC or of a script.
    pub(super) fn run_in_transaction(
        &mut self,
        session: &mut Session,
        call: &QueuedCall<'_>,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Flow, CommandError> {
        let command @ Command { entry, args } = Command { entry: call.entry, args: call.args };
        let allowed = self.check_level(entry);
        allowed.map_err(CommandError::Detailed)?;
        session.history.has_used_data = true;
        match entry.run {
            Run::Data(..)
                if entry.spec.flags.has(Flags::WRITE) && txn.record_len() >= RECORD_LEN_MAX =>
            {
                Err(RECORD_TOO_LONG)
            }
            Run::Data(..) if session.db == call.db => {
                let is_in_script = self.stats.is_in_script();
                check_edit(&self.node, session, call, is_in_script)?;
                let invocation = Invocation {
                    is_in_script,
                    ..Invocation::new(entry, args, call.db, &self.replica.settings)
                };
                let reply = Reply::new(out, session.protocol);
                let result = self.executor.invoke_nested(invocation, txn, reply);
                if let Some(reads) = session.read_tracker() {
                    reads.on_command(&self.node, entry, args);
                }
                result.map(|()| Flow::Continue).map_err(|it| self.error_of(session, entry, it))
            }
            Run::Data(..) => Err(SELECT_DENIED),
            Run::Node(_) if entry.runs_script() || entry.spec.flags.has(Flags::WRAPS) => {
                if session.db != call.db {
                    return Err(SELECT_DENIED);
                }
                let result = match entry.runs_script() {
                    true => self.run_queued_script(session, command, None, txn, out),
                    false => self.run_queued_once(session, args, txn, out),
                };
                result.map(|()| Flow::Continue)
            }
            Run::Node(_) => {
                // The command must not try to lock a stripe that this thread holds.
                txn.let_go();
                match self.invoke_node(session, command, out) {
                    Ok(Flow::Retry) => Err(CANNOT_WAIT),
                    other => other,
                }
            }
        }
    }
}

/// Checks that the arguments of all writes fit below the memory limit, while the transaction can
/// still be discarded.
fn check_requests(queue: &Queue, txn: &Txn<'_>) -> Result<(), OverBudget> {
    if txn.available_memory() == u64::MAX {
        return Ok(());
    }
    let writes = queue.calls().filter(|call| takes_memory(call.entry));
    let (len, count) =
        writes.fold((0, 0), |(len, count), call| (len + call.args.payload_len(), count + 1));
    txn.request_budget(len, count).check()
}

/// The error for an EXEC that is refused.
pub(super) fn aborted(reason: CommandError) -> CommandError {
    ErrorReply::from(reason).aborting_transaction().into()
}
