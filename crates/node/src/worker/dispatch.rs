//! Looks a command up, and runs a plain data command or a server command.

use crossbeam_epoch::Guard;
use trefoil_commands::CommandError::{NeedsRecacheToken, NeedsTransfer, TakesLong};
use trefoil_commands::types::relative_starts;
use trefoil_commands::{CommandError, Flags, Hold};
use trefoil_replica::Replica;
use trefoil_store::{Key, KeyHash};
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::errors::{is_http, unknown_command, wrong_arity};
use super::executor::{Admission, Locks, Progress, Scope};
use super::waits::begin_to_wait;
use super::{Flow, NodeCall, Prepared, Ran, Worker};
use crate::invoke::Invocation;
use crate::session::transaction::QueuedCall;
use crate::session::{Restrictions, Session};
use crate::table::{Entry, Locking, Run, TABLE};
use crate::waiters::Request;

/// A command and its arguments.
#[derive(Clone, Copy)]
pub(super) struct Command<'a> {
    pub(super) entry: &'static Entry,
    pub(super) args: Args<'a>,
}

/// A data command that has been admitted in this turn.
#[derive(Clone, Copy)]
pub(super) struct Admitted<'a> {
    pub(super) command: Command<'a>,
    pub(super) admission: Admission,
}

/// Why a data command has no reply yet.
enum Interruption {
    /// It has found nothing, and waits for a write.
    Blocked,
    /// It is a forwarded read that would block at these positions, which its dialer must know.
    Pinned(String),
    /// Its handler has stopped before it changed or wrote anything, because of this need.
    Needs(CommandError),
}

impl Worker {
    /// Looks a command up and prefetches its key's stripe.
    #[inline]
    pub fn prepare(&self, session: &Session, args: Args<'_>) -> Prepared {
        let Some(entry) = TABLE.find_for(session.names, args) else { return Prepared::default() };
        let mut prepared = Prepared { entry: Some(entry), hash: None, db: session.db };
        if let Run::Data(_, Locking::Single) = entry.run
            && args.len() > 1
        {
            let hash = self.replica.keyspace.key(args.get(1)).hash();
            prepared.hash = Some(hash);
            self.replica.keyspace.prefetch_stripe(
                session.db,
                hash,
                entry.spec.flags.has(Flags::WRITE),
            );
        } else if entry.has_variants() {
            prepared.entry = entry.within(args);
        }
        prepared
    }

    /// Prefetches the buckets of all keys and then their entries, so that the cache misses overlap.
    #[inline]
    pub fn prefetch<const N: usize>(&self, prepared: &[Prepared], pinned: &Guard) {
        let (keyspace, mut buckets) = (&self.replica.keyspace, [None; N]);
        for (&Prepared { entry, hash, db }, bucket) in prepared.iter().zip(&mut buckets) {
            let (Some(entry), Some(hash)) = (entry, hash) else { continue };
            *bucket = keyspace.prefetch_bucket(db, hash, pinned).map(|it| (it, hash));
            if entry.spec.flags.has(Flags::WRITE) {
                keyspace.prefetch_write(db, hash);
            }
        }
        keyspace.prefetch_entries(&mut buckets[..prepared.len()], pinned);
    }

    /// Restarts the command timer, so that earlier work is not charged to a command.
    #[inline]
    pub fn begin_commands(&mut self) {
        self.stats.restart_timer();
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
        let flow = self.dispatch(session, args, prepared, out);
        if session.suspended.is_some() && !matches!(flow, Flow::Retry | Flow::Wait) {
            // A command can be refused between two of its steps.
            session.suspended = None;
        }
        self.executor.finish(flow)
    }

    #[inline]
    pub(super) fn dispatch(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        prepared: &Prepared,
        out: &mut ReplyBuf,
    ) -> Flow {
        let Some(entry) = prepared.entry else {
            return self.refuse_unknown(session, args, out);
        };
        let previous = std::mem::replace(&mut session.command, entry.id);
        out.allow(self.reply_len_max(session));
        if !entry.spec.takes(args.len()) {
            return self.reject(session, &wrong_arity(&entry.full_name), out);
        }
        let command = Command { entry, args };
        let conditions = self.replica.conditions();
        let needs_screening = !session.restrictions.is_none()
            || super::route::restores_for_migration(entry)
            || !self.routing.has_checked(session)
            || self.executor.slots().needs_routing(prepared.hash)
            || self.executor.lacks_level_of(entry)
            || !session.login.admits(&self.node, entry, args);
        if needs_screening || conditions != 0 {
            let outcome = if !needs_screening && conditions == Replica::MERGES {
                self.screen_for_merging(session, command, prepared, out)
            } else if session.restrictions.has(Restrictions::REPEATS) {
                return self.repeat(session, args, prepared, out);
            } else {
                self.screen(session, command, prepared, out)
            };
            if let Some(flow) = outcome {
                return flow_after_refusal(session, entry, flow);
            }
        }
        if let Err(text) = self.check_level(entry) {
            self.stats.on_rejected(entry);
            return self.refuse(session, &text, out);
        }
        if let Run::Node(_) = entry.run {
            let flow = self.run_node(session, command, out);
            if flow == Flow::Continue && session.is_stream_protocol(entry) {
                // CLIENT LIST shows the last command that the client sent.
                session.command = previous;
            }
            return flow;
        }
        if let Some(flow) = self.begin_blocking(session, command, out) {
            return flow;
        }
        let intent = self.executor.intent_of(entry, args, session.address.id);
        match self.executor.admit_for(Some(session), intent) {
            Ok(admission) => {
                let hold = if self.may_detach(entry) { self.first_hold } else { Hold::Long };
                self.run_data(session, Admitted { command, admission }, prepared.hash, hold, out)
            }
            Err(denial) => self.deny_data(session, command, denial, out),
        }
    }

    #[cold]
    fn refuse_unknown(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Flow {
        if is_http(args) {
            self.warn_of_http(session);
            return Flow::Close;
        }
        let flow = self.reject(session, &unknown_command(session.names, args), out);
        let hidden = TABLE.meaning(session.names, args.name());
        hidden.map_or(flow, |entry| flow_after_refusal(session, entry, flow))
    }

    /// Runs a connection or server command outside a transaction.
    pub(super) fn run_node(
        &mut self,
        session: &mut Session,
        command @ Command { entry, args }: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Flow {
        let (start, begun) = (out.position(), self.stats.last_lap());
        let flow = match self.invoke_node(session, command, out) {
            Ok(Flow::Retry) => return Flow::Retry,
            Ok(flow) => flow,
            Err(error) => {
                let flow = self.fail(entry, session, &error, start, out);
                flow_after_refusal(session, entry, flow)
            }
        };
        match session.is_stream_protocol(entry) {
            true => self.stats.on_stream_protocol(entry, session, args),
            false => self.stats.on_ran(entry, session, args, begun),
        }
        flow
    }

    /// Calls the handler of a connection or server command.
    pub(super) fn invoke_node(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Flow, CommandError> {
        crate::cache_mode::check(&self.replica.settings, entry, args)?;
        let handler = self.handler(entry, session);
        let result = handler(&mut NodeCall { worker: self, session, args, out });
        if !self.is_in_exec() {
            self.executor.refresh_commit_policy();
        }
        if self.routing.merges() && !entry.runs_script() {
            self.routing.clearance.forget();
        }
        result
    }

    /// Runs a data command in a transaction of its own. `hash` belongs to its only key.
    #[inline]
    pub(super) fn run_data(
        &mut self,
        session: &mut Session,
        admitted @ Admitted { command, admission }: Admitted<'_>,
        hash: Option<KeyHash>,
        hold: Hold,
        out: &mut ReplyBuf,
    ) -> Flow {
        let Command { entry, args } = command;
        let key = hash.map(|hash| Key::hashed(args.get(1), hash));
        let locks = match key {
            Some(_) => Locks::Key,
            None => self.executor.locks_of(entry, args, session.db),
        };
        let permit = match self.executor.lock(admission, locks) {
            Ok(permit) => permit,
            Err(denial) => return self.deny_data(session, command, denial, out),
        };
        if key.is_none() {
            self.note_command(entry, args);
        }
        session.history.has_used_data = true;
        let invocation = Invocation {
            hold: if locks == Locks::Gate { Hold::Long } else { hold },
            first_key: key,
            ..Invocation::new(entry, args, session.db, &self.replica.settings)
        };
        let (node, now_ms, start) = (&*self.node, self.now_ms(), out.position());
        let (scope, events) = (Scope { session, out }, || entry.spec.events(args));
        let result = self.executor.transact(permit, key.as_ref(), scope, events, |txn, scope| {
            let call = QueuedCall { entry, db: scope.session.db, args };
            super::route::check_edit(node, scope.session, &call, false)?;
            match invocation.run(txn, Reply::new(scope.out, scope.session.protocol)) {
                Ok(None) => Ok(Progress::Replied),
                Ok(Some(wait)) => {
                    // Under the locks, so that the next write sees the blocked client.
                    let request = Request::blocked(entry, args, wait, txn);
                    let starts = relative_starts(&entry.spec, args);
                    let is_pinned = !starts.is_empty();
                    // A forwarding node learns what `$` means, and then sends the read again.
                    if is_pinned && scope.session.is_peer() {
                        let positions = request.joined(&starts);
                        return Ok(Progress::Pending(Interruption::Pinned(positions)));
                    }
                    begin_to_wait(node, scope.session, txn, request, is_pinned, wait, now_ms);
                    Ok(Progress::Pending(Interruption::Blocked))
                }
                Err(need @ (TakesLong(_) | NeedsTransfer | NeedsRecacheToken)) => {
                    Ok(Progress::Pending(Interruption::Needs(need)))
                }
                Err(error) => Err(error),
            }
        });
        let flow = match result {
            Ok(Progress::Replied) => Flow::Continue,
            Ok(Progress::Pending(interruption)) => {
                out.truncate_to(start);
                return self.continue_call(session, admitted, &interruption, hash, out);
            }
            Err(error) => {
                self.fail(entry, session, &self.error_of(session, entry, error), start, out)
            }
        };
        self.stats.on_ran(entry, session, args, self.stats.last_lap());
        flow
    }

    /// Moves a data command to the path that it needs.
    #[cold]
    fn continue_call(
        &mut self,
        session: &mut Session,
        admitted: Admitted<'_>,
        interruption: &Interruption,
        hash: Option<KeyHash>,
        out: &mut ReplyBuf,
    ) -> Flow {
        // Its reply will come from a later read.
        let read = self.executor.take_dependency();
        match interruption {
            Interruption::Blocked => self.on_blocked(session, admitted.command, read),
            Interruption::Pinned(positions) => {
                // A position that is not committed could be used again after a failover.
                self.executor.depend_on(read);
                Reply::new(out, session.protocol).simple(positions);
                Flow::Continue
            }
            // A forwarded command that fails is put back into the input, which must not start with
            // one that waits.
            _ if self.routing.queues_reply() => Flow::Retry,
            Interruption::Needs(TakesLong(count)) => self.run_long(session, admitted, *count, out),
            Interruption::Needs(NeedsTransfer) => self.start_migration(session, admitted, out),
            Interruption::Needs(_) => {
                self.claim_recache_token(session, admitted.command.args, hash, out)
            }
        }
    }
}

/// What a connection does after a command that did not run. A stream must not continue in the wrong
/// context.
#[inline]
fn flow_after_refusal(session: &Session, entry: &Entry, flow: Flow) -> Flow {
    if flow == Flow::Continue && session.depends_on_success_of(entry) { Flow::Close } else { flow }
}
