//! The server side of a running script: `redis.call` and the checks on its running time.

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use trefoil_clock::Shards;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{Flags, Group};
use trefoil_script::{Abort, Host, LogLevel, ScriptFlags};
use trefoil_store::txn::{StripeId, Txn};
use trefoil_telemetry::timing::Lap;
use trefoil_telemetry::timing::redact::shown;
use trefoil_wire::Args;
use trefoil_wire::refusal::{Code, Refusal};
use trefoil_wire::resp::{Protocol, Reply};

use super::{Restart, ScriptCall, Supervision};
use crate::scripting::{self, Flavor, SlowScript, needs_gate};
use crate::session::transaction::QueuedCall;
use crate::session::{Caller, Session};
use crate::table::{Entry, Run, TABLE};
use crate::worker::Worker;
use crate::worker::route::{is_about_connection, partitions_of};
use crate::worker::stats::SLOW;

/// After this time a script can be killed, and one that holds stripes is restarted if possible.
const SLOW_AFTER: Duration = Duration::from_millis(50);
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

const NOT_LOCKED: &str = "ERR Script attempted to access an undeclared key that another client is using; pass the key in KEYS";
pub(in crate::worker) const NOT_LOCAL: &str = "ERR Script attempted to access a non local key in a cluster node; pass the key in KEYS, or give all keys the same {tag}";
const NOT_ALL_LOCAL: &str =
    "ERR Script attempted to access the whole keyspace, but this node stores only some shards";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Fast,
    Slow,
    Busy,
}

pub(super) struct ScriptHost<'h, 't> {
    worker: &'h mut Worker,
    session: &'h mut Session,
    script: &'h ScriptCall<'h>,
    txn: &'h mut Txn<'t>,
    /// `None` if the user may do everything.
    caller: Option<Caller>,
    /// The connection's database and protocol, which a script changes only for itself.
    client_db: u8,
    client_protocol: Protocol,
    has_written: bool,
    last_call_writes: bool,
    /// Set once the run has been aborted in order to repeat it.
    restart: Option<Restart>,
    phase: Phase,
    started: Lap,
    next_check: Duration,
    published_bytes: u64,
    /// Set, with sample keys, once it is known that a partitioned cluster may refuse the script.
    stray_keys: Option<Vec<Vec<u8>>>,
}

impl<'h, 't> ScriptHost<'h, 't> {
    pub(super) fn begin(
        worker: &'h mut Worker,
        session: &'h mut Session,
        script: &'h ScriptCall<'h>,
        txn: &'h mut Txn<'t>,
    ) -> Self {
        worker.stats.begin_script();
        ScriptHost {
            caller: session.restricted_caller(),
            client_db: session.db,
            client_protocol: session.protocol,
            has_written: false,
            last_call_writes: false,
            restart: None,
            phase: Phase::Fast,
            started: worker.stats.last_lap(),
            next_check: SLOW_AFTER,
            published_bytes: 0,
            stray_keys: match script.has_flag(ScriptFlags::NO_CLUSTER) {
                true => Some(Vec::new()),
                false => worker.find_stray_declared(script.keys()),
            },
            worker,
            session,
            script,
            txn,
        }
    }

    pub(super) fn end(self) -> Option<Restart> {
        self.worker.stats.end_script(self.restart.is_some());
        self.session.protocol = self.client_protocol;
        if self.session.db != self.client_db {
            self.session.select(self.client_db);
        }
        let node = &self.worker.node;
        if self.phase != Phase::Fast {
            node.scripting.slow.unregister(&node.replica, self.worker.index);
        }
        if self.restart.is_some() {
            self.worker.executor.discard_script_messages(self.txn);
        } else if let Some(keys) = &self.stray_keys {
            let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
            self.worker.count_cross_slot(self.script.entry.spec.name, &keys);
        }
        self.restart
    }

    fn flavor(&self) -> Flavor {
        if self.script.sha.is_some() { Flavor::Script } else { Flavor::Function }
    }

    /// Aborts the run so that it starts again with more locks, unless its writes are final.
    fn try_restart(&mut self, restart: Restart) -> Result<(), Abort> {
        if self.script.is_exclusive || (self.has_written && !self.txn.is_tentative()) {
            return Ok(());
        }
        self.restart = Some(restart);
        Err(Abort("ERR the script is restarted"))
    }

    fn admit(&mut self, entry: &Entry, args: Args<'_>) -> Result<(), Cow<'static, str>> {
        let (node, flags) = (&*self.worker.node, entry.spec.flags);
        if !entry.spec.takes(args.len()) {
            return Err("ERR Wrong number of args calling command from script".into());
        }
        if !is_allowed_in_scripts(entry) {
            return Err("ERR This Redis command is not allowed from script".into());
        }
        if let Some(caller) = &self.caller {
            caller.check_script_call(node, entry, args, self.worker.now_ms())?;
        }
        if flags.has_any(Flags::WRITE | Flags::MAY_REPLICATE) && self.script.is_read_only() {
            return Err("ERR Write commands are not allowed from read-only scripts.".into());
        }
        if flags.has(Flags::WRITE) && !self.has_written {
            // A script with flags was checked for memory before it started.
            let grows = flags.has(Flags::DENYOOM) && self.script.target.flags.is_none();
            let executor = &mut self.worker.executor;
            let admitted = executor.admit_first_write(grows);
            admitted.map_err(|refusal| executor.error(refusal).text().into_owned())?;
        }
        if self.has_written
            || self.script.target.flags.is_some_and(|it| it.has(ScriptFlags::ALLOW_OOM))
        {
            self.txn.relax_maxmemory();
        }
        if entry.spec.group == Group::Pubsub {
            // Messages are held back until the script ends.
            self.published_bytes += args.iter().map(|arg| arg.len() as u64 + 16).sum::<u64>();
            if self.published_bytes > node.replica.settings.lua_memory_limit.load(Relaxed) {
                return Err(
                    "ERR the messages published by the script exceed lua-memory-limit".into()
                );
            }
        }
        let in_shard = self.worker.router().refusal_in_shard(entry, args).map_or(Ok(()), Err);
        let admitted = in_shard.and_then(|()| self.admit_in_region(entry, args)).map_err(Cow::from);
        let by_home = self.worker.router().refusal_by_home(self.session, entry, args);
        admitted.and(by_home.map_or(Ok(()), |text| Err(text.into()))).map_err(|refusal| {
            // The script's caller would take a code such as TRYAGAIN to mean that nothing ran.
            match self.has_written
                && !matches!(Code::of(&refusal), Some(Code::Err | Code::CrossSlot))
            {
                true => String::from(Refusal::RefusedAfterScriptWrote.with(&[&refusal])).into(),
                false => refusal,
            }
        })
    }

    fn admit_in_region(&self, entry: &Entry, args: Args<'_>) -> Result<(), &'static str> {
        let node = &*self.worker.node;
        let merging = &node.replica.merging;
        if let Some(refusal) = merging.refusal(&node.replica, &entry.spec) {
            return Err(refusal.text());
        }
        if !node.topology().has_partitions() {
            return Ok(());
        }
        // The quorums of this call cover only the shards that it was routed by.
        let routed = self.session.freshness.as_ref().and_then(|freshness| freshness.shards);
        let mut shards = routed.unwrap_or_else(|| merging.served());
        // With more than `n` nodes, a script has a primary only for the keys that it has declared.
        // This node can store further ones, but their primaries could run racing commands.
        if !self.script.is_read_only() && !merging.map().is_fully_replicated() {
            if let Some(term) = self.session.term() {
                shards = shards.among(term.shards);
            } else if (merging.serializes(&node.replica, self.session.quorums(node))
                || self.session.orders_across_zones(node))
                && !is_planted(Defect::NoPrimary)
            {
                shards = Shards::NONE;
            }
        }
        if matches!(entry.run, Run::Data(..))
            && entry.spec.keys.is_empty()
            && !shards.includes(Shards::DATA)
        {
            return Err(NOT_ALL_LOCAL);
        }
        if shards.includes(partitions_of(entry, args)) { Ok(()) } else { Err(NOT_LOCAL) }
    }

    /// Locks the command's keys without waiting. Fails if the script needs other locks to run it.
    fn lock_keys(&mut self, entry: &Entry, args: Args<'_>) -> Result<(), Restart> {
        if self.script.is_exclusive {
            return Ok(());
        }
        if needs_gate(entry) {
            return Err(Restart::Exclusively);
        }
        let (db, keyspace) = (self.session.db, self.txn.keyspace());
        let is_tentative = self.txn.is_tentative();
        let saves_keys = is_tentative && entry.spec.flags.has(Flags::WRITE);
        for name in entry.key_indexes(args).map(|at| args.get(at)) {
            if !is_tentative && db == self.client_db && self.script.keys().any(|it| it == name) {
                continue;
            }
            let key = keyspace.key(name);
            if !self.txn.try_reach(db, &key) {
                let wanted = StripeId::of(keyspace, db, &key);
                let stripes = self.txn.held_stripes().chain([wanted]).collect();
                return Err(Restart::WithStripes(stripes));
            }
            if saves_keys && !self.txn.is_cheap_to_undo(db, &key) {
                return Err(Restart::Exclusively);
            }
        }
        Ok(())
    }

    fn check_killed(&self) -> Result<(), Abort> {
        match self.worker.node.scripting.slow.is_killed(self.worker.index) {
            true => Err(Abort(self.flavor().killed_error())),
            false => Ok(()),
        }
    }

    #[cold]
    fn check_slow(&mut self, elapsed: Duration) -> Result<(), Abort> {
        self.next_check = elapsed + CHECK_INTERVAL;
        if self.phase == Phase::Fast {
            // Other workers may be blocked on its stripes, and could not even serve SCRIPT KILL.
            if let Err(abort) = self.try_restart(Restart::Exclusively) {
                self.worker.node.scripting.slow_restarts.fetch_add(1, Relaxed);
                return Err(abort);
            }
            self.phase = Phase::Slow;
            let script = SlowScript {
                flavor: self.flavor(),
                command: shown(&self.script.entry.spec, self.script.args, SLOW)
                    .into_iter()
                    .map(Into::into)
                    .collect(),
                started: Instant::now() - elapsed,
                has_written: self.has_written,
                is_killed: false,
                is_busy: false,
            };
            self.worker.node.scripting.slow.register(self.worker.index, script);
        }
        let node = &*self.worker.node;
        let threshold =
            Duration::from_millis(node.replica.settings.busy_reply_threshold_ms.load(Relaxed));
        if self.phase == Phase::Slow && !threshold.is_zero() && elapsed >= threshold {
            tracing::warn!(
                "script {} has run for {} ms; clients get BUSY until it ends or is killed",
                self.script.name().escape_ascii(),
                elapsed.as_millis()
            );
            self.phase = Phase::Busy;
            node.scripting.slow.mark_busy(&node.replica, self.worker.index);
        }
        if let Some(supervisor) = self.worker.supervisor() {
            supervisor.keep_links_open();
        }
        if self.phase == Phase::Busy && self.script.is_exclusive {
            self.supervise()?;
        }
        self.check_killed()
    }

    fn supervise(&mut self) -> Result<(), Abort> {
        let Some(supervisor) = self.worker.supervisor() else { return Ok(()) };
        match supervisor.serve_clients() {
            Supervision::Continue => Ok(()),
            Supervision::Stop if self.txn.stamp().is_some() => supervisor.exit(),
            Supervision::Stop => {
                Err(Abort("ERR Script killed because the server is shutting down."))
            }
        }
    }
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, args: Args<'_>, mut reply: Reply<'_>) -> Result<(), Abort> {
        let Some(entry) = TABLE.resolve(args) else {
            reply.error("ERR Unknown command called from script");
            return Ok(());
        };
        let writes = entry.spec.flags.has(Flags::WRITE) && !self.script.is_read_only();
        self.last_call_writes = writes;
        if writes && self.script.awaits_followers {
            self.restart = Some(Restart::WithFollowers);
            return Err(Abort("ERR the script is postponed"));
        }
        let mut admitted = self.admit(entry, args);
        if admitted.is_ok()
            && let Err(restart) = self.lock_keys(entry, args)
        {
            self.try_restart(restart)?;
            // Only a mistake in the script's analysis leads here.
            admitted = Err(NOT_LOCKED.into());
        }
        if let Err(error) = admitted {
            self.worker.stats.on_rejected(entry);
            reply.error(&error);
            return Ok(());
        }
        let follows_write = self.has_written && self.txn.stamp().is_some();
        if entry.spec.flags.has(Flags::WRITE) && !self.has_written {
            if self.phase != Phase::Fast {
                self.worker.node.scripting.slow.mark_written(self.worker.index);
                self.check_killed()?;
            }
            self.has_written = true;
        }
        if self.stray_keys.is_none() {
            self.stray_keys = self.worker.find_stray_keys(self.script.keys().next(), entry, args);
        }
        self.session.protocol = reply.protocol;
        // The heap's own limit may be lower now, and would hide that memory is the cause.
        let heap_max = self.worker.replica.settings.lua_memory_limit.load(Relaxed);
        reply.buf.allow(self.worker.within_headroom(heap_max.min(u32::MAX.into())));
        // The script has run since the last call.
        self.worker.stats.restart_timer();
        let start = reply.buf.position();
        let call = QueuedCall { entry, db: self.session.db, args };
        if let Err(error) = self.worker.run_in_transaction(self.session, &call, self.txn, reply.buf)
        {
            self.worker.stats.on_failed(entry);
            reply.buf.truncate_to(start);
            // The script's caller would take OOM to mean that nothing ran.
            match follows_write && error.is_out_of_memory() {
                true => {
                    reply.error(&String::from(
                        Refusal::RefusedAfterScriptWrote.with(&[&error.text()]),
                    ));
                }
                false => reply.error(&error.text()),
            }
        }
        self.worker.stats.on_script_call(entry, self.session, args);
        Ok(())
    }

    /// A write cannot be taken back, so the heap may take its reply, and a copy for the result,
    /// even if a lack of memory has lowered the limit.
    fn memory_limit_for_reply(&self, limit: usize, reply_len: usize) -> usize {
        let configured = self.worker.replica.settings.lua_memory_limit.load(Relaxed) as usize;
        let is_write = self.last_call_writes;
        if is_write { limit.saturating_add(2 * reply_len).min(configured) } else { limit }
    }

    fn is_permitted(&mut self, args: Args<'_>) -> Result<bool, &'static str> {
        let entry =
            TABLE.resolve(args).ok_or("ERR Invalid command passed to server.acl_check_cmd()")?;
        if !entry.spec.takes(args.len()) {
            return Err("ERR Wrong number of args for server.acl_check_cmd()");
        }
        Ok(self.caller.as_ref().is_none_or(|caller| caller.allows(entry, args)))
    }

    fn poll(&mut self) -> Result<(), Abort> {
        let elapsed = self.elapsed();
        if elapsed < self.next_check { Ok(()) } else { self.check_slow(elapsed) }
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        scripting::log(level, message);
    }

    fn elapsed(&self) -> Duration {
        if self.worker.executor.is_deterministic() {
            return Duration::ZERO;
        }
        self.worker.stats.since(self.started)
    }
}

fn is_allowed_in_scripts(entry: &Entry) -> bool {
    let flags = entry.spec.flags;
    match entry.run {
        _ if flags.has_any(Flags::NOSCRIPT | Flags::NO_MULTI) => false,
        Run::Data(..) => true,
        // These would write a record of their own, or reconfigure the node or the connection.
        Run::Node(_) => {
            !flags.has_any(Flags::WRITE | Flags::CATALOG) && !is_about_connection(entry)
        }
    }
}
