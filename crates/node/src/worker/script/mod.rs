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
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::wal::LogHealth;
use trefoil_script::{Invocation, ScriptFlags, Sha};
use trefoil_store::txn::{StripeId, Txn};
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::errors::{MISCONF, OUT_OF_MEMORY};
use super::exec::STRIPES_MAX;
use super::memory::Room;
use super::once::Once;
use super::{Ran, UNDER_LEASE, Worker};
use crate::journal::Recorded;
use crate::mail::Address;
use crate::scripting::{Lookup, Plan, Retention};
use crate::session::Session;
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
    /// Whether the command that runs now was called by a script.
    pub(super) is_running: bool,
    /// The error for the current transaction's scripts if they write, because followers are
    /// lacking.
    pub(super) write_refusal: Option<&'static str>,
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
    is_out_of_memory: bool,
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

/// How a run ended, unless it failed.
pub(super) enum Ending {
    Replied,
    /// No write remains, and the script has to start again with more locks.
    Restart(Restart),
    /// Nothing was written, and the script has to start again when followers have connected.
    Postponed,
}

/// The locks that a script needs for its next run.
pub(super) enum Restart {
    /// The stripes that it held, and one that another thread held.
    WithStripes(Vec<StripeId>),
    /// The exclusive gate.
    Exclusively,
}

impl Worker {
    /// Takes the Lua runtime out of the worker. [`Worker::return_runtime`] puts it back.
    pub fn take_runtime(&mut self) -> Box<Runtime> {
        let mut runtime = self
            .scripts
            .runtime
            .take()
            .unwrap_or_else(|| Box::new(Runtime::new(self.writer.random())));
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

    /// Fails if `maxmemory` is exceeded and nothing can be evicted.
    pub fn check_memory(&mut self) -> Result<(), CommandError> {
        match self.room() {
            Room::None => Err(CommandError::Other(OUT_OF_MEMORY)),
            Room::Enough | Room::Soon => Ok(()),
        }
    }

    /// Runs EVAL, EVALSHA, FCALL or a read-only form outside MULTI.
    pub fn run_script(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        once_id: Option<&[u8]>,
        out: &mut ReplyBuf,
    ) -> Result<Ran, CommandError> {
        self.with_runtime(|worker, runtime| {
            let mut call = match worker.resolve(runtime, session, entry, args, once_id) {
                Err(error) if error == NO_FUNCTION && worker.awaits_library(session) => {
                    return Ok(Ran::independent(Flow::Retry));
                }
                resolved => resolved?,
            };
            let (mut stripes, mut conflicts) = (Vec::new(), 0);
            while worker.lock_for_script(session, &mut call) {
                worker.stripes.append(&mut stripes);
                match worker.run_locked(runtime, session, &call, out) {
                    Ok(ran) => return Ok(ran),
                    Err(Restart::WithStripes(needed)) => {
                        worker.node.scripting.conflict_restarts.fetch_add(1, Relaxed);
                        stripes = needed;
                        conflicts += 1;
                        session.restarts_script = conflicts == CONFLICTS_MAX;
                    }
                    Err(Restart::Exclusively) => session.restarts_script = true,
                }
            }
            Ok(Ran::independent(Flow::Retry))
        })
    }

    /// Runs a script within EXEC, which holds the exclusive gate.
    pub(super) fn run_queued_script(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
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
            is_out_of_memory: false,
            awaits_followers: false,
            once_id,
        })
    }

    /// Collects the script's stripes or takes the gate. Returns false if the script has to wait.
    fn lock_for_script(&mut self, session: &mut Session, call: &mut ScriptCall<'_>) -> bool {
        let is_once = call.once_id.is_some();
        let may_write = is_once || !call.is_read_only();
        self.publish_much();
        if may_write && self.node.log.holds_writes() {
            return false;
        }
        // ONCE has been admitted as a write.
        self.scripts.write_refusal = self.lack_of_followers().filter(|_| !is_once);
        call.awaits_followers = self.scripts.write_refusal.is_some() && self.may_wait_for_leader();
        // Before the gate is taken, because releasing it would have the script tried again at once.
        let will_write = session.is_script_postponed || call.target.flags.is_some();
        if call.awaits_followers && may_write && will_write {
            return false;
        }
        call.is_exclusive = session.restarts_script || call.key_count > STRIPES_MAX;
        if call.is_exclusive {
            let was_following = self.writer.following_ms.is_some();
            if self.defers_script(session) || !self.try_exclusive() {
                return false;
            }
            // The other workers wait for the end of this turn anyway, so its scripts share one
            // claim.
            self.pass.stay_exclusive(&self.node.exclusive);
            let is_paused = may_write && self.node.held(self.writer.now_ms).is_some();
            self.notice_role();
            if was_following != self.writer.following_ms.is_some() || is_paused {
                return false;
            }
        }
        let belongs_on_leader = self.writer.following_ms.is_some()
            && may_write
            && (is_once
                || self.node.settings.freshness.follower_writes() == FollowerWrites::Forward);
        if !self.pass.is_inside() || belongs_on_leader {
            return false;
        }
        match self.room() {
            Room::Soon if may_write => return false,
            room => call.is_out_of_memory = room == Room::None,
        }
        (session.restarts_script, session.is_script_postponed) = (false, false);
        let keyspace = &self.node.keyspace;
        self.stripes.clear();
        if !call.is_exclusive {
            self.stripes.extend(
                call.keys().map(|key| StripeId::of(keyspace, session.db, &keyspace.key(key))),
            );
        }
        true
    }

    /// Fails if the script has to be restarted.
    fn run_locked(
        &mut self,
        runtime: &mut Runtime,
        session: &mut Session,
        call: &ScriptCall<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Ran, Restart> {
        let start = out.position();
        let (ending, depends_on) =
            self.in_transaction(session.db, call.is_exclusive, |worker, txn| {
                let ending = match call.is_exclusive || call.target.plan == Plan::DeclaredKeys {
                    true => worker.execute_script(runtime, session, call, txn, out),
                    false => worker.execute_tentatively(runtime, session, call, txn, out),
                };
                let ending = ending.map_err(|error| forward::escape_refusal(session, error));
                let reply = match &ending {
                    Ok(Ending::Restart(_) | Ending::Postponed) => return ending,
                    Ok(Ending::Replied) => Recorded::Output(out, start),
                    Err(error) => Recorded::Error(error),
                };
                worker.record_reply(session, txn, !call.is_read_only(), reply);
                ending
            });
        // An error can reveal data or follow writes, so it waits for the log like any other reply.
        let flow = match ending {
            Ok(Ending::Restart(restart)) => return Err(restart),
            Ok(Ending::Postponed) => {
                session.is_script_postponed = true;
                Flow::Retry
            }
            Ok(Ending::Replied) => Flow::Continue,
            Err(error) => self.fail(call.entry, session, &error, start, out),
        };
        Ok(Ran {
            flow,
            depends_on: if self.leased { depends_on.max(UNDER_LEASE) } else { depends_on },
        })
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
    ) -> Result<Ending, CommandError> {
        txn.tentatively(|txn| match self.execute_script(runtime, session, call, txn, out) {
            Ok(ending @ (Ending::Restart(_) | Ending::Postponed)) => {
                // Its writes have ended a NOLOOP client's registrations without a message, and may
                // not be repeated.
                let is_noloop = session.tracking.as_ref().is_some_and(|it| it.options.noloop);
                if is_noloop && txn.stamp().is_some() {
                    session.on_untracked_read(None);
                }
                Err(ending)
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
    ) -> Result<Ending, CommandError> {
        let admitted = self.check_flags(call).map_err(CommandError::Other);
        let Some(id) = call.once_id else {
            return admitted.and_then(|()| self.interpret(runtime, session, call, txn, out));
        };
        let once = Once { id, entry: call.entry, args: call.args, sha: call.sha };
        let admitted = admitted.and_then(|()| self.admit_once(call.is_out_of_memory));
        self.run_or_replay(session, (once, admitted), txn, out, |worker, session, txn, out| {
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
    ) -> Result<Ending, CommandError> {
        if call.is_exclusive {
            self.node.scripting.exclusive_runs.fetch_add(1, Relaxed);
        }
        if self.node.timing.report_threshold_ns() == 0 && !self.node.monitors.is_empty() {
            self.monitor(call.entry, session, call.args);
        }
        let invocation = Invocation {
            function: call.target.function,
            name: call.name(),
            args: call.args.skip(3),
            key_count: call.key_count,
        };
        let reply = Reply::new(out, session.protocol);
        let mut host = ScriptHost::begin(self, session, call, txn);
        let result = runtime.engine.run(invocation, &mut host, reply);
        if let ending @ (Ending::Restart(_) | Ending::Postponed) = host.end() {
            return Ok(ending);
        }
        result.map_err(CommandError::Detailed)?;
        out.check_len()?;
        Ok(Ending::Replied)
    }

    /// A script that declares flags is refused up front if its writes would fail.
    fn check_flags(&self, call: &ScriptCall<'_>) -> Result<(), &'static str> {
        let Some(flags) = call.target.flags else { return Ok(()) };
        if flags.has(ScriptFlags::NO_CLUSTER) && self.is_partitioned() {
            Err("ERR Can not run script on cluster, 'no-cluster' flag is set.")
        } else if flags.has(ScriptFlags::NO_WRITES) {
            Ok(())
        } else if call.entry.spec.flags.has(Flags::READONLY) {
            Err("ERR Can not execute a script with write flag using *_ro command.")
        } else if self.writer.following_ms.is_some() || self.node.follows_redis() {
            Err("READONLY Can not run script with write flag on readonly replica")
        } else if self.node.log.health() != LogHealth::Writing {
            Err(MISCONF)
        } else if let Some(refusal) = self.scripts.write_refusal {
            Err(refusal)
        } else if call.is_out_of_memory && !flags.has(ScriptFlags::ALLOW_OOM) {
            Err(OUT_OF_MEMORY)
        } else {
            Ok(())
        }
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
