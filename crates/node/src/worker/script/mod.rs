//! Runs a script or function as one transaction, and so as one log record (ADR 32).
//!
//! A script starts under the stripe locks of its declared keys, and takes other stripes if they are
//! free. It never waits for one. If it cannot go on, its tentative writes are rolled back and it is
//! restarted, with more stripes or behind the exclusive gate.

mod forward;
mod host;
pub mod runtime;
mod supervise;

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{CommandError, Flags, parse_i64};
use trefoil_script::{Invocation, ScriptFlags, Sha};
use trefoil_store::txn::{StripeId, Txn};
use trefoil_wire::Args;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::dispatch::Command;
use super::executor::{
    Denial, Intent, Locks, Memory, Obstacle, Progress, STRIPES_MAX, Scope, Writes,
};
use super::once::{Once, once_intent};
use super::{Permit, Worker};
use crate::mail::Address;
use crate::scripting::{Lookup, Plan, Retention};
use crate::session::{ScriptRestart, Session, Suspended};
use crate::table::Entry;
use crate::worker::Flow;
use crate::worker::script::runtime::{Runtime, Target};
pub(super) use host::NOT_LOCAL;
use host::ScriptHost;
pub use supervise::{Supervision, Supervisor};

const NO_FUNCTION: CommandError = CommandError::Other("ERR Function not found");

/// After this many lock conflicts, a call is restarted behind the exclusive gate.
const CONFLICTS_MAX: u32 = 4;

/// A worker's scripting state.
#[derive(Default)]
pub(super) struct Scripts {
    /// Created on first use, and absent while it is in use.
    runtime: Option<Box<Runtime>>,
    /// Connections that wait for [`Worker::run_supervised`]. `None` if the event loop does not
    /// supervise scripts.
    deferred: Option<Vec<Address>>,
    supervisor: Option<supervise::Attached>,
    /// The first and the last of the recent calls to unknown functions, in Unix milliseconds.
    function_misses_ms: Range<u64>,
}

/// A validated call of a script or function.
#[derive(Clone, Copy)]
struct ScriptCall<'a> {
    entry: &'static Entry,
    args: Args<'a>,
    key_count: usize,
    /// `None` for a function.
    sha: Option<Sha>,
    target: Target,
    is_exclusive: bool,
    /// A first write that lacks followers ends the run, which is repeated later.
    awaits_followers: bool,
    /// The id, if it runs within ONCE.
    once_id: Option<&'a [u8]>,
}

impl<'a> ScriptCall<'a> {
    fn has_flag(&self, flag: ScriptFlags) -> bool {
        self.target.flags.is_some_and(|flags| flags.has(flag))
    }

    fn is_read_only(&self) -> bool {
        self.entry.spec.flags.has(Flags::READONLY) || self.has_flag(ScriptFlags::NO_WRITES)
    }

    fn keys(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.args.skip(3).iter().take(self.key_count)
    }

    fn name(&self) -> &[u8] {
        self.sha.as_ref().map_or(self.args.get(1), |sha| sha)
    }
}

/// How a script has to start again. No write of the aborted run remains.
pub(super) enum Restart {
    /// With the stripes that it held, and one that another thread held.
    WithStripes(Vec<StripeId>),
    /// Behind the exclusive gate.
    Exclusively,
    /// When followers have connected.
    WithFollowers,
}

impl Worker {
    /// Takes the Lua runtime out of the worker. [`Worker::return_runtime`] puts it back.
    pub fn take_runtime(&mut self) -> Box<Runtime> {
        let mut runtime = self
            .scripts
            .runtime
            .take()
            .unwrap_or_else(|| Box::new(Runtime::new(&self.node, self.executor.random())));
        runtime.refresh(&self.node);
        runtime
    }

    /// Puts the Lua runtime back and publishes its heap size.
    pub fn return_runtime(&mut self, runtime: Box<Runtime>) {
        self.node.scripting.set_heap_bytes(self.index, runtime.engine.memory());
        self.scripts.runtime = Some(runtime);
    }

    /// Runs `body` with this worker's Lua runtime.
    pub fn with_runtime<T>(&mut self, body: impl FnOnce(&mut Worker, &mut Runtime) -> T) -> T {
        let mut runtime = self.take_runtime();
        let result = body(self, &mut runtime);
        self.return_runtime(runtime);
        result
    }

    /// Runs EVAL, EVALSHA, FCALL or a read-only form outside MULTI.
    pub fn run_script(
        &mut self,
        session: &mut Session,
        entry: &'static Entry,
        args: Args<'_>,
        once_id: Option<&[u8]>,
        out: &mut ReplyBuf,
    ) -> Result<Flow, CommandError> {
        self.with_runtime(|worker, runtime| {
            let mut call = match worker.resolve(runtime, session, entry, args, once_id) {
                Err(error) if error == NO_FUNCTION && worker.awaits_library(session) => {
                    return Ok(Flow::Retry);
                }
                resolved => resolved?,
            };
            let mut restart = match session.suspended.take() {
                Some(Suspended::Script(restart)) => restart,
                _ => ScriptRestart::default(),
            };
            let (mut stripes, mut conflicts) = (Vec::new(), 0);
            loop {
                // Only a script behind the gate can flush.
                let may_flush = restart.needs_gate || call.key_count > STRIPES_MAX;
                if may_flush
                    && once_id.is_some()
                    && session.term().is_some()
                    && !restart.reserves_id
                {
                    restart.reserves_id = true;
                    worker.router().retry_soon();
                    break;
                }
                let permit = match worker.admit_script(session, &mut call, restart, &stripes) {
                    Ok(permit) => permit,
                    Err(Denial::Wait) => break,
                    Err(denial) => return Ok(worker.deny(entry, session, denial, out)),
                };
                restart = ScriptRestart::default();
                match worker.run_locked(runtime, Scope { session, out }, &call, permit) {
                    Ok(flow) => return Ok(flow),
                    Err(Restart::WithStripes(needed)) => {
                        worker.node.scripting.conflict_restarts.fetch_add(1, Relaxed);
                        stripes = needed;
                        conflicts += 1;
                        restart.needs_gate = conflicts == CONFLICTS_MAX;
                    }
                    Err(Restart::Exclusively) => restart.needs_gate = true,
                    Err(Restart::WithFollowers) => {
                        restart.writes = true;
                        break;
                    }
                }
            }
            session.suspended = Some(Suspended::Script(restart));
            Ok(Flow::Retry)
        })
    }

    /// Runs a script within EXEC, which holds the exclusive gate.
    pub(super) fn run_queued_script(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        once_id: Option<&[u8]>,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<(), CommandError> {
        self.with_runtime(|worker, runtime| {
            let call = ScriptCall {
                is_exclusive: true,
                ..worker.resolve(runtime, session, entry, args, once_id)?
            };
            worker.execute_script(runtime, session, &call, txn, out).map(drop)
        })
    }

    fn resolve<'a>(
        &self,
        runtime: &mut Runtime,
        session: &Session,
        entry: &'static Entry,
        args: Args<'a>,
        once_id: Option<&'a [u8]>,
    ) -> Result<ScriptCall<'a>, CommandError> {
        let (key_count, sha, target) = match entry.script_lookup() {
            Lookup::FunctionName => {
                let target = runtime.function(&self.node, args.get(1)).ok_or(NO_FUNCTION)?;
                (
                    key_count(args, CommandError::Other("ERR Bad number of keys provided"))?,
                    None,
                    target,
                )
            }
            lookup => {
                let key_count = key_count(args, CommandError::NotInteger)?;
                let (sha, target) = match lookup {
                    Lookup::Digest => self.find_by_digest(runtime, session, args.get(1))?,
                    _ => runtime.add_script(&self.node, args.get(1), Retention::Evictable)?,
                };
                (key_count, Some(sha), target)
            }
        };
        Ok(ScriptCall {
            entry,
            args,
            key_count,
            sha,
            target,
            is_exclusive: false,
            awaits_followers: false,
            once_id,
        })
    }

    /// Admits a run, and gets the gate or the stripes of its declared keys and of `more_stripes`.
    fn admit_script(
        &mut self,
        session: &Session,
        call: &mut ScriptCall<'_>,
        restart: ScriptRestart,
        more_stripes: &[StripeId],
    ) -> Result<Permit, Denial> {
        let client = Some(session.address.id);
        let intent = match call.once_id {
            Some(_) => once_intent(session),
            None if call.is_read_only() => {
                Intent { writes: Writes::Nothing, memory: Memory::Evicts, client }
            }
            None => Intent { writes: Writes::Perhaps, memory: Memory::RequiredToWrite, client },
        };
        let admission = self.executor.admit_for(Some(session), intent)?;
        call.awaits_followers = admission.lacks_followers() && self.router().may_wait_for_leader();
        // Before the gate is taken, because releasing it would have the script tried again at once.
        if call.awaits_followers && (restart.writes || call.target.flags.is_some()) {
            return Err(Denial::Wait);
        }
        call.is_exclusive = restart.needs_gate || call.key_count > STRIPES_MAX;
        if call.is_exclusive {
            return match self.defers_script(session) {
                true => Err(Denial::Wait),
                false => self.executor.lock(admission, Locks::GateForTurn),
            };
        }
        self.executor.collect_stripes(|keyspace, stripes| {
            let stripe_of = |key| StripeId::of(keyspace, session.db, &keyspace.key(key));
            stripes.extend(call.keys().map(stripe_of));
            stripes.extend_from_slice(more_stripes);
        });
        self.executor.lock(admission, Locks::Stripes)
    }

    /// Fails if the script has to be restarted.
    fn run_locked(
        &mut self,
        runtime: &mut Runtime,
        Scope { session, out }: Scope<'_>,
        call: &ScriptCall<'_>,
        permit: Permit,
    ) -> Result<Flow, Restart> {
        let (db, start) = (session.db, out.position());
        let scope = Scope { session, out };
        let result = self.transact_nested(permit, db, scope, |worker, txn, scope| {
            let Scope { session, out } = scope;
            let result = match call.is_exclusive || call.target.plan == Plan::DeclaredKeys {
                true => worker.execute_script(runtime, session, call, txn, out),
                false => worker.execute_tentatively(runtime, session, call, txn, out),
            };
            result.map_err(|error| forward::escape_refusal(session, error))
        });
        match result {
            Ok(Progress::Replied) => Ok(Flow::Continue),
            Ok(Progress::Pending(restart)) => Err(restart),
            Err(error) => Ok(self.fail(call.entry, session, &error, start, out)),
        }
    }

    /// Rolls the script's writes back if it has to start again. After an error they stay, as in
    /// Redis.
    fn execute_tentatively(
        &mut self,
        runtime: &mut Runtime,
        session: &mut Session,
        call: &ScriptCall<'_>,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Progress<Restart>, CommandError> {
        txn.tentatively(|txn| match self.execute_script(runtime, session, call, txn, out) {
            Ok(pending @ Progress::Pending(_)) => {
                // Its writes have ended a NOLOOP client's registrations without a message, and may
                // not be repeated.
                let is_noloop = session.tracking.as_ref().is_some_and(|it| it.options.noloop);
                if is_noloop && txn.stamp().is_some() {
                    session.on_untracked_read(None);
                }
                Err(pending)
            }
            finished => Ok(finished),
        })
        .unwrap_or_else(Ok)
    }

    fn execute_script(
        &mut self,
        runtime: &mut Runtime,
        session: &mut Session,
        call: &ScriptCall<'_>,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Progress<Restart>, CommandError> {
        let admitted = self.check_flags(call);
        let Some(id) = call.once_id else {
            return admitted.and_then(|()| self.interpret(runtime, session, call, txn, out));
        };
        let once = Once { id, entry: call.entry, args: call.args, sha: call.sha };
        let admitted = admitted.and_then(|()| self.admit_once());
        let scope = Scope { session, out };
        self.run_or_replay(scope, once, admitted, txn, |worker, session, txn, out| {
            worker.interpret(runtime, session, call, txn, out)
        })
    }

    fn interpret(
        &mut self,
        runtime: &mut Runtime,
        session: &mut Session,
        call: &ScriptCall<'_>,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Progress<Restart>, CommandError> {
        if call.is_exclusive {
            self.node.scripting.exclusive_runs.fetch_add(1, Relaxed);
        }
        if self.replica.timing.report_threshold_ns() == 0 && !self.node.monitors.is_empty() {
            self.stats.monitor(call.entry, session, call.args);
        }
        let invocation = Invocation {
            function: call.target.function,
            name: call.name(),
            args: call.args.skip(3),
            key_count: call.key_count,
        };
        let reply = Reply::new(out, session.protocol);
        let available = txn.available_memory();
        let mut host = ScriptHost::begin(self, session, call, txn);
        let result = runtime.run(invocation, &mut host, reply, available);
        if let Some(restart) = host.end() {
            return Ok(Progress::Pending(restart));
        }
        result.map_err(CommandError::Detailed)?;
        // The result is complete, and was bounded by the heap.
        out.allow_more(self.reply_len_withheld(session));
        out.check_len()?;
        Ok(Progress::Replied)
    }

    /// A script that declares flags is refused up front if its writes would fail.
    fn check_flags(&mut self, call: &ScriptCall<'_>) -> Result<(), CommandError> {
        let Some(flags) = call.target.flags else { return Ok(()) };
        let text = if flags.has(ScriptFlags::NO_CLUSTER) && self.executor.is_partitioned() {
            "ERR Can not run script on cluster, 'no-cluster' flag is set."
        } else if flags.has(ScriptFlags::NO_WRITES) {
            return Ok(());
        } else if call.entry.spec.flags.has(Flags::READONLY) {
            "ERR Can not execute a script with write flag using *_ro command."
        } else {
            match self.executor.admit_first_write(!flags.has(ScriptFlags::ALLOW_OOM)) {
                Err(Obstacle::NotLeader) => Refusal::ReadOnlyScript.text(),
                admitted => return admitted.map_err(|refusal| self.executor.error(refusal)),
            }
        };
        Err(CommandError::Other(text))
    }
}

fn key_count(args: Args<'_>, not_a_number: CommandError) -> Result<usize, CommandError> {
    match usize::try_from(parse_i64(args.get(2)).ok_or(not_a_number)?) {
        Ok(count) if count <= args.len() - 3 => Ok(count),
        Ok(_) => {
            Err(CommandError::Other("ERR Number of keys can't be greater than number of args"))
        }
        Err(_) => Err(CommandError::Other("ERR Number of keys can't be negative")),
    }
}
