//! Command dispatch: looks a command up, checks that it may run, and calls its handler.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_epoch::Guard;
use trefoil_clock::Lsn;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::CommandError::{NeedsRecacheToken, NeedsTransfer, TakesLong};
use trefoil_commands::{Call, CommandError, DataHandler, Events, Flags, Hold, Wait};
use trefoil_config::event_classes;
use trefoil_replica::wal::LogHealth;
use trefoil_store::txn::{Outcome, Txn};
use trefoil_store::{Key, KeyHash};
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::errors::{MISCONF, is_http, unknown_command, wrong_arity};
use super::locks::Locks;
use super::memory::Room;
use super::serve::{Served, serve};
use super::waits::begin_to_wait;
use super::{Prepared, Ran, UNDER_LEASE, Worker};
use crate::journal::Recorded;
use crate::long_calls::PANICKED;
use crate::node::Node;
use crate::session::Session;
use crate::table::{Entry, Locking, Run, TABLE};
use crate::waiters::Request;
use crate::worker::{Flow, NodeCall, NodeHandler};

impl Worker {
    /// Looks a command up and prefetches its key's stripe.
    #[inline]
    pub fn prepare(&self, session: &Session, args: Args<'_>) -> Prepared {
        let Some(entry) = TABLE.find_for(session.names, args) else { return Prepared::default() };
        let mut prepared = Prepared { entry: Some(entry), hash: None, db: session.db };
        if let Run::Data(_, Locking::Single) = entry.run
            && args.len() > 1
        {
            let hash = self.node.keyspace.key(args.get(1)).hash();
            prepared.hash = Some(hash);
            self.node.keyspace.prefetch_stripe(session.db, hash);
        } else if entry.has_variants() {
            prepared.entry = entry.within(args);
        }
        prepared
    }

    /// Prefetches the buckets of all keys and then their entries, so that the cache misses overlap.
    #[inline]
    pub fn prefetch<const N: usize>(&self, prepared: &[Prepared], pinned: &Guard) {
        let (keyspace, mut buckets) = (&self.node.keyspace, [None; N]);
        for (Prepared { hash, db, .. }, bucket) in prepared.iter().zip(&mut buckets) {
            *bucket = hash.and_then(|hash| keyspace.prefetch_bucket(*db, hash, pinned));
        }
        for (&Prepared { entry, hash, db }, bucket) in prepared.iter().zip(buckets) {
            let (Some(entry), Some(hash), Some(bucket)) = (entry, hash, bucket) else { continue };
            if entry.spec.flags.has(Flags::WRITE) {
                keyspace.prefetch_write(db, hash);
            }
            keyspace.prefetch_entry(bucket, hash, pinned);
        }
    }

    /// Restarts the command timer, so that earlier work is not charged to a command.
    #[inline]
    pub fn begin_commands(&mut self) {
        self.stopwatch.start();
    }

    /// Runs a command.
    #[inline]
    pub fn run(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Ran {
        let Some(entry) = prepared.entry else {
            return self.refuse_unknown(session, args, out);
        };
        session.command = entry.id;
        out.allow(self.reply_len_max(session));
        if !entry.spec.takes(args.len()) {
            return self.reject(session, &wrong_arity(&entry.full_name), out);
        }
        if (!session.restrictions.is_none()
            || self.node.is_special()
            || !self.has_checked(session)
            || self.needs_routing(prepared)
            || self.may_lack_level(entry, args)
            || !session.login.admits(&self.node, entry, args))
            && let Some(ran) = self.admit(session, entry, prepared, args, out)
        {
            return Ran { flow: flow_after_refusal(session, entry, ran.flow), ..ran };
        }
        if let Err(text) = self.node.feature_level.check(entry.spec.level, &entry.full_name) {
            return self.deny(entry, session, &text, out);
        }
        match entry.run {
            Run::Data(handler, locking) => {
                let may_be_alone = matches!(locking, Locking::Exclusive | Locking::Several);
                if !self.pass.is_inside() && !may_be_alone {
                    return Ran::independent(Flow::Retry);
                }
                if entry.spec.flags.has(Flags::WRITE) {
                    self.publish_much();
                    if self.node.log.holds_writes() {
                        return Ran::independent(Flow::Retry);
                    }
                    if self.node.log.health() != LogHealth::Writing {
                        return self.deny(entry, session, MISCONF, out);
                    }
                }
                let limit = self.node.settings.data_limit();
                if limit != 0 && self.pass.is_inside() {
                    match self.make_room_for(entry, args, limit) {
                        Room::Enough => {}
                        _ if !entry.spec.flags.has(Flags::DENYOOM) => {}
                        Room::Soon => return Ran::independent(Flow::Retry),
                        Room::None => {
                            return self.deny(entry, session, &self.out_of_memory_error(), out);
                        }
                    }
                }
                self.run_data(session, args, (entry, handler, locking), prepared.hash, out)
            }
            Run::Node(index) => {
                let handler = self.handler(index, entry, session);
                self.run_node(session, args, (entry, handler), out)
            }
        }
    }

    #[cold]
    fn refuse_unknown(&mut self, session: &mut Session, args: Args<'_>, out: &mut ReplyBuf) -> Ran {
        if is_http(args) {
            self.warn_of_http(session);
            return Ran::independent(Flow::Close);
        }
        let ran = self.reject(session, &unknown_command(session.names, args), out);
        let hidden = TABLE.meaning(session.names, args.name());
        Ran {
            flow: hidden.map_or(ran.flow, |entry| flow_after_refusal(session, entry, ran.flow)),
            ..ran
        }
    }

    pub(super) fn run_node(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        (entry, handler): (&Entry, NodeHandler),
        out: &mut ReplyBuf,
    ) -> Ran {
        let (start, begun) = (out.position(), self.stopwatch.last());
        let depends_on = Lsn::ZERO;
        let allowed = crate::cache_mode::check(&self.node.settings, entry, args);
        let mut call = NodeCall { worker: self, session, args, out, depends_on };
        match allowed.and_then(|()| handler(&mut call)) {
            Ok(flow) => {
                let mut depends_on = call.depends_on;
                if self.leased && entry.is_exec() {
                    depends_on = depends_on.max(UNDER_LEASE);
                }
                // The command may have changed the commit policy, which applies to later replies
                // too.
                self.gated |= self.node.is_gated();
                if flow != Flow::Retry {
                    self.on_ran(entry, session, args, begun);
                }
                Ran { flow, depends_on }
            }
            Err(error) => {
                out.truncate_to(start);
                self.calls[usize::from(entry.id)].failed.add(1);
                self.on_ran(entry, session, args, begun);
                let flow = flow_after_refusal(session, entry, self.flow_after(session, &error));
                Ran { flow, ..self.refuse(session, &error.text(), out) }
            }
        }
    }

    #[inline]
    pub(super) fn run_data(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        (entry, handler, locking): (&'static Entry, DataHandler, Locking),
        hash: Option<KeyHash>,
        out: &mut ReplyBuf,
    ) -> Ran {
        session.history.has_used_data = true;
        let first_key = hash.map(|hash| Key::hashed(args.get(1), hash));
        let locks = match (locking, first_key) {
            (Locking::Single, Some(_)) => Locks::First,
            _ => match self.lock_more(session, args, entry, locking) {
                Some(locks) => locks,
                None => return Ran::independent(Flow::Retry),
            },
        };
        let keeps_locks = self.keeps_locks || !self.may_detach(entry);
        let hold = if locks == Locks::Everything || keeps_locks { Hold::Long } else { Hold::Brief };
        let node = &*self.node;
        let (keyspace, writer, db) = (&node.keyspace, &mut self.writer, session.db);
        let (writer_ms, start) = (writer.now_ms, out.position());
        let mut txn = match (locks, first_key) {
            (Locks::First, Some(key)) => Txn::single(keyspace, writer, db, &key),
            (Locks::Everything, _) => Txn::exclusive(keyspace, writer, db),
            (Locks::First | Locks::Several, _) => {
                Txn::several(keyspace, writer, db, &mut self.stripes)
            }
        };
        let string_len_max = node.settings.proto_max_bulk_len.load(Relaxed) as usize;
        let result = catch_unwind(AssertUnwindSafe(|| {
            assert!(!is_planted(Defect::HandlerPanics) || entry.spec.name != "hset", "planted");
            if locks == Locks::First {
                check_words(hold, entry, args)?;
            }
            let reply = Reply::new(out, session.protocol);
            let (db, txn) = (session.db, &mut txn);
            let mut call =
                Call { args, txn, out: reply, db, string_len_max, hold, first_key, wait: None };
            handler(&mut call).map(|()| call.wait)
        }));
        let mut flow = Flow::Continue;
        if let Ok(Ok(Some(wait))) = result {
            // Register while the keys are locked, so that the next write sees the blocked client.
            let request = Request::blocked(entry, args, wait, &mut txn);
            begin_to_wait(node, session, request, wait, writer_ms);
            out.truncate_to(start);
            flow = Flow::Wait;
        }
        record_reply(session, entry, &mut txn, &result, Recorded::Output(out, start));
        let own_len = serve_arrived(node, &mut txn, &mut self.served);
        let Outcome { depends_on, written } = with_planted_defect(txn.commit());
        self.settle(entry.spec.events(args), written, own_len);
        if locks == Locks::Everything {
            self.leave_exclusive();
        }
        match result {
            Ok(Ok(_)) => {}
            Ok(Err(need @ (TakesLong(_) | NeedsTransfer | NeedsRecacheToken))) => {
                return self.continue_call(session, (entry, args), &need, hash, out);
            }
            Ok(Err(error)) => flow = self.fail(entry, session, &error, start, out),
            Err(_) => flow = self.fail(entry, session, &PANICKED, start, out),
        }
        self.on_ran(entry, session, args, self.stopwatch.last());
        let depends_on = if self.leased { depends_on.max(UNDER_LEASE) } else { depends_on };
        Ran { flow, depends_on }
    }

    /// Continues a command whose handler has stopped before it changed or wrote anything, because
    /// of `need`.
    #[cold]
    fn continue_call(
        &mut self,
        session: &mut Session,
        call: (&'static Entry, Args<'_>),
        need: &CommandError,
        hash: Option<KeyHash>,
        out: &mut ReplyBuf,
    ) -> Ran {
        match need {
            // A forwarded command that fails is put back into the input, which must not start with
            // one that waits.
            _ if self.queues_reply => Ran::independent(Flow::Retry),
            TakesLong(count) => self.run_long(session, call, *count, out),
            NeedsTransfer => self.start_migration(session, call, out),
            _ => self.claim_recache_token(session, call.1, hash, out),
        }
    }

    /// Serves blocked clients and sends keyspace notifications for a command's writes.
    #[inline]
    pub(super) fn settle(&mut self, events: Events, written: Option<Lsn>, own_len: usize) {
        let classes = self.node.settings.notify.load(Relaxed);
        if event_classes::is_on(classes) {
            self.notify_of_records(classes, written.map(|_| (events, own_len)));
            self.notify_of_served_pops(classes);
        }
        if !self.writer.arrivals.is_empty() {
            self.serve_left();
        }
    }
}

/// Logs the reply of a forwarded command that has written. One that will run again has only deleted
/// expired keys.
#[inline]
fn record_reply(
    session: &mut Session,
    entry: &Entry,
    txn: &mut Txn<'_>,
    result: &std::thread::Result<Result<Option<Wait>, CommandError>>,
    reply: Recorded<'_>,
) {
    let Some(journal) = &mut session.journal else { return };
    match result {
        _ if txn.stamp().is_none() || !entry.spec.flags.has(Flags::WRITE) => {}
        Ok(Ok(None)) => journal.record(txn, reply),
        Ok(Ok(Some(_)) | Err(TakesLong(_) | NeedsTransfer | NeedsRecacheToken)) => {}
        Ok(Err(error)) => journal.record(txn, Recorded::Error(error)),
        Err(_) => journal.record(txn, Recorded::Error(&PANICKED)),
    }
}

/// What a connection does after a command that did not run. A stream must not continue in the wrong
/// context.
#[inline]
fn flow_after_refusal(session: &Session, entry: &Entry, flow: Flow) -> Flow {
    if flow == Flow::Continue && session.depends_on_success_of(entry) { Flow::Close } else { flow }
}

/// Estimates from the argument count whether the command is short enough to run under its key's
/// lock. A read visits one element per argument, and a write one per two.
#[inline]
fn check_words(hold: Hold, entry: &Entry, args: Args<'_>) -> Result<(), CommandError> {
    let words = args.len() as u64;
    if entry.spec.flags.has(Flags::WRITE) { hold.writes(words / 2) } else { hold.reads(words) }
}

/// Serves the clients that are blocked on keys that the transaction wrote. Returns the length of
/// its own effects.
#[inline]
pub(super) fn serve_arrived(node: &Node, txn: &mut Txn<'_>, served: &mut Vec<Served>) -> usize {
    if txn.arrivals().is_empty() {
        return usize::MAX;
    }
    let own_len = txn.effects_since(0).len();
    serve(node, txn, served);
    own_len
}

/// Makes a read depend on no record, if [`Defect::ReadPassesGate`] is planted.
#[inline]
fn with_planted_defect(outcome: Outcome) -> Outcome {
    let passes = is_planted(Defect::ReadPassesGate) && outcome.written.is_none();
    if passes { Outcome { depends_on: Lsn::ZERO, ..outcome } } else { outcome }
}
