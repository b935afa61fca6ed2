//! EXEC: runs the queued commands as one transaction, which is logged as one atomic record.
//!
//! The stripes of all queued and watched keys are locked together. With more than `STRIPES_MAX`
//! stripes, or with a keyspace scan or a server command, EXEC takes the exclusive gate. The
//! transaction borrows the worker's writer, so the worker gets a substitute that lets connection
//! commands run in between.
//!
//! Invariant: the queue is not consumed before it runs, so EXEC can be retried.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_commands::{Call, CommandError, DataHandler, Flags, Hold};
use trefoil_config::event_classes;
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::wal::LogHealth;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::Txn;
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::errors::unknown_command;
use super::memory::Room;
use super::serve::serve;
use super::{MISCONF, Ran, Worker};
use crate::journal::Recorded;
use crate::long_calls::PANICKED;
use crate::session::Session;
use crate::session::transaction::{Queue, QueuedCall, Transaction};
use crate::table::{Entry, Names, Run, TABLE};
use crate::worker::{Flow, NodeCall, NodeHandler};

/// A transaction with more stripes takes the exclusive gate instead.
pub(super) const STRIPES_MAX: usize = 64;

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
    ) -> Ran {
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
        if entry.surely_writes() && self.node.log.health() != LogHealth::Writing {
            return self.reject(session, MISCONF, out);
        }
        if let Err(text) = self.node.feature_level.check(entry.spec.level, &entry.full_name) {
            return self.reject(session, &text, out);
        }
        // Queueing takes memory, even for a command that does not write.
        if self.room() == Room::None {
            return self.reject(session, &self.out_of_memory_error(), out);
        }
        let bytes_max = self.node.settings.client_query_buffer_limit.load(Relaxed);
        if let Some(queue) = session.queue_mut() {
            queue.push(entry, args, self.node.keyspace.databases);
            if queue.memory() as u64 > bytes_max {
                session.reset_transaction();
                Reply::new(out, session.protocol).error(TOO_LONG);
                return Ran::independent(Flow::Close);
            }
            let queued = queue.len() as i32;
            session.record.queued.store(queued, Relaxed);
        }
        Reply::new(out, session.protocol).simple("QUEUED");
        Ran::independent(Flow::Continue)
    }

    /// Runs and clears the commands queued since MULTI.
    pub fn exec(&mut self, session: &mut Session, out: &mut ReplyBuf) -> Result<Ran, CommandError> {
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
            return Err(aborted(reason));
        }
        let denies_oom = queue.flags().has(Flags::DENYOOM);
        let may_write = queue.flags().has_any(Flags::WRITE | Flags::MAY_REPLICATE);
        if may_write && self.node.held(self.writer.now_ms).is_some() {
            self.node.note_held(session.address.id);
            return Ok(Ran::independent(Flow::Retry));
        }
        if queue.flags().has(Flags::WRITE) {
            self.publish_much();
            if self.node.log.holds_writes() {
                return Ok(Ran::independent(Flow::Retry));
            }
            if self.node.log.health() != LogHealth::Writing && queue.surely_writes() {
                session.reset_transaction();
                return Err(aborted(MISCONF));
            }
        }
        match if denies_oom { self.room() } else { Room::Enough } {
            Room::Enough => {}
            Room::Soon => return Ok(Ran::independent(Flow::Retry)),
            Room::None => {
                session.reset_transaction();
                return Err(aborted(&self.out_of_memory_error()));
            }
        }
        let alone = self.collect_stripes(session);
        let may_run = match alone {
            true if queue.runs_script() && self.defers_script(session) => false,
            true => self.try_exclusive(),
            false => self.pass.is_inside(),
        };
        if !may_run {
            return Ok(Ran::independent(Flow::Retry));
        }
        self.notice_role();
        if self.belongs_on_leader(queue) {
            // The role has changed since the command was admitted.
            if alone {
                self.leave_exclusive();
            }
            return Ok(Ran::independent(Flow::Retry));
        }
        let mut transaction = session.transaction.take().unwrap_or_default();
        session.reset_transaction();
        let Some(queue) = transaction.take_queue() else { return Err(BROKEN) };
        let ran = self.exec_locked(session, &transaction, &queue, alone, out);
        if alone {
            self.leave_exclusive();
        }
        Ok(ran)
    }

    /// Whether this node is a follower and must not run the transaction itself.
    fn belongs_on_leader(&self, queue: &Queue) -> bool {
        let forwards = self.node.settings.freshness.follower_writes() == FollowerWrites::Forward;
        self.writer.following_ms.is_some()
            && if forwards { queue.flags().has(Flags::WRITE) } else { queue.surely_writes() }
    }

    /// Whether there is memory for a write, after evicting what the policy allows.
    pub(super) fn room(&mut self) -> Room {
        let limit = self.node.settings.data_limit();
        if limit != 0 && self.pass.is_inside() { self.make_room(limit) } else { Room::Enough }
    }

    /// Collects the needed stripes in `self.stripes`. Returns whether EXEC needs the exclusive gate
    /// instead.
    fn collect_stripes(&mut self, session: &Session) -> bool {
        self.stripes.clear();
        let (Some(transaction), Some(queue)) = (&session.transaction, session.queue()) else {
            return false;
        };
        transaction.watched_stripes(&self.node.keyspace, &mut self.stripes);
        queue.stripes(&self.node.keyspace, &mut self.stripes);
        self.stripes.sort_unstable();
        self.stripes.dedup();
        queue.needs_gate() || self.stripes.len() > STRIPES_MAX
    }

    fn exec_locked(
        &mut self,
        session: &mut Session,
        transaction: &Transaction,
        queue: &Queue,
        alone: bool,
        out: &mut ReplyBuf,
    ) -> Ran {
        // The scripts of a transaction that was admitted as a write must not be refused halfway.
        self.scripts.write_refusal = self.lack_of_followers().filter(|_| !queue.surely_writes());
        let (flow, depends_on) = self.in_transaction(session.db, alone, |worker, txn| {
            let is_lost = transaction.has_lost_watch(worker.node.replication.role_generation());
            if !is_lost && transaction.is_untouched(txn) {
                let start = out.position();
                let flow = worker.run_queued(session, queue, txn, out);
                let may_write = queue.flags().has_any(Flags::WRITE | Flags::MAY_REPLICATE);
                worker.record_reply(session, txn, may_write, Recorded::Output(out, start));
                return flow;
            }
            Reply::new(out, session.protocol).null_array();
            Flow::Continue
        });
        Ran { flow, depends_on }
    }

    /// Runs `body` in one transaction, locking `self.stripes` unless the worker holds the exclusive
    /// gate. Also returns the record that the reply depends on.
    pub(super) fn in_transaction<T>(
        &mut self,
        db: u8,
        alone: bool,
        body: impl FnOnce(&mut Worker, &mut Txn<'_>) -> T,
    ) -> (T, Lsn) {
        let node = Arc::clone(&self.node);
        let classes = node.settings.notify.load(Relaxed);
        if event_classes::is_on(classes) {
            self.notify_of_records(classes, None);
        }
        let mut stripes = std::mem::take(&mut self.stripes);
        let stand_in = self.writer.stand_in();
        let mut writer = std::mem::replace(&mut self.writer, stand_in);
        let mut txn = match alone {
            true => Txn::exclusive(&node.keyspace, &mut writer, db),
            false => Txn::several(&node.keyspace, &mut writer, db, &mut stripes),
        };
        self.publications = Some(Vec::new());
        let result = body(self, &mut txn);
        if !txn.arrivals().is_empty() {
            serve(&node, &mut txn, &mut self.served);
            self.notify_of_served_pops(classes);
        }
        // Sent under the locks, so that messages have the same order as the changes.
        self.send_publications();
        let mut depends_on = txn.commit().depends_on;
        self.stripes = stripes;
        let mut stand_in = std::mem::replace(&mut self.writer, writer);
        // The transaction may have started a pause.
        self.writer.hides_expired |= stand_in.hides_expired;
        // Notifications were sent for each command as it ran.
        self.notified_len = self.writer.log.len();
        if !stand_in.log.is_empty() {
            // A server command changed data in a separate record.
            depends_on = node.keyspace.sequencer().last_lsn();
            self.node.log.push(stand_in.log.take(LogBatch::default()));
        }
        self.writer.arrivals.append(&mut stand_in.arrivals);
        if !self.writer.arrivals.is_empty() {
            self.serve_left();
        }
        (result, depends_on)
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
        Reply::new(out, session.protocol).array(queue.len());
        for call in queue.calls() {
            let (start, begun) = (out.position(), self.stopwatch.last());
            // A lack of memory discards the transaction, which is possible until it has an effect.
            let is_reversible = txn.stamp().is_none() && matches!(call.entry.run, Run::Data(..));
            if !is_reversible {
                txn.ignore_headroom();
            }
            let allowed = self.authorize_queued(session, call.entry, call.args);
            let result = allowed.and_then(|()| self.run_in_transaction(session, &call, txn, out));
            if result == Ok(Flow::Close) {
                flow = Flow::Close;
            }
            match result.and_then(|_| Ok(out.check_len()?)) {
                Ok(()) => {}
                // The remaining commands still run, to keep the transaction atomic.
                Err(error @ CommandError::ReplyTooLong) => {
                    out.truncate_to(reply_start);
                    too_long = Some(error);
                }
                Err(error) if is_reversible && error.is_out_of_memory() => {
                    self.fail(call.entry, session, &aborted(&error.text()), reply_start, out);
                    return flow;
                }
                Err(error) => {
                    self.fail(call.entry, session, &error, start, out);
                }
            }
            self.on_ran(call.entry, session, call.args, begun);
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
        let allowed = self.node.feature_level.check(call.entry.spec.level, &call.entry.full_name);
        allowed.map_err(CommandError::Detailed)?;
        session.history.has_used_data = true;
        match call.entry.run {
            Run::Data(..)
                if call.entry.spec.flags.has(Flags::WRITE)
                    && txn.record_len() >= RECORD_LEN_MAX =>
            {
                Err(RECORD_TOO_LONG)
            }
            Run::Data(handler, _) if session.db == call.db => {
                txn.select(call.db);
                let (classes, before) = (self.node.settings.notify.load(Relaxed), txn.record_len());
                let result = self.run_queued_data(handler, session, call.args, txn, out);
                if let Some(reads) = session.read_tracker() {
                    reads.on_command(&self.node, call.entry, call.args);
                }
                if event_classes::is_on(classes) {
                    let changes = txn.effects_since(before).to_vec();
                    self.tell(classes, call.entry.spec.events(call.args), &changes);
                }
                result.map(|()| Flow::Continue)
            }
            Run::Data(..) => Err(SELECT_DENIED),
            Run::Node(_) if call.entry.runs_script() || call.entry.spec.flags.has(Flags::WRAPS) => {
                if session.db != call.db {
                    return Err(SELECT_DENIED);
                }
                let result = match call.entry.runs_script() {
                    true => {
                        self.run_queued_script(session, (call.entry, call.args), None, txn, out)
                    }
                    false => self.run_queued_once(session, call.args, txn, out),
                };
                result.map(|()| Flow::Continue)
            }
            Run::Node(index) => {
                crate::cache_mode::check(&self.node.settings, call.entry, call.args)?;
                let handler = self.handler(index, call.entry, session);
                // The command must not try to lock a stripe that this thread holds.
                txn.let_go();
                self.run_queued_node(handler, session, call.args, out)
            }
        }
    }

    fn run_queued_data(
        &self,
        handler: DataHandler,
        session: &Session,
        args: Args<'_>,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<(), CommandError> {
        let string_len_max = self.node.settings.proto_max_bulk_len.load(Relaxed) as usize;
        let db = session.db;
        catch_unwind(AssertUnwindSafe(|| {
            let out = Reply::new(out, session.protocol);
            // Inside a transaction, a blocking command behaves like its non-blocking form.
            let (hold, first_key, wait) = (Hold::Long, None, None);
            handler(&mut Call { args, txn, out, db, string_len_max, hold, first_key, wait })
        }))
        .unwrap_or(Err(PANICKED))
    }

    fn run_queued_node(
        &mut self,
        handler: NodeHandler,
        session: &mut Session,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Flow, CommandError> {
        let depends_on = Lsn::ZERO;
        match handler(&mut NodeCall { worker: self, session, args, out, depends_on }) {
            Ok(Flow::Retry) => Err(CANNOT_WAIT),
            other => other,
        }
    }
}

/// The error for an EXEC that is refused.
pub(super) fn aborted(reason: &str) -> CommandError {
    CommandError::Detailed(format!("EXECABORT Transaction discarded because of: {reason}"))
}
