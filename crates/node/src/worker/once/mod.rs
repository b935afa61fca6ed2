//! ONCE: runs a write at most once for each id, and repeats its reply (ADR 53).
//!
//! Invariant: looking for the stored reply, running the command and storing its reply happen in one
//! transaction. The reply is in the slot of the command's first key, so the command's own locks
//! cover it.

mod reserve;
mod stored;

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::types::may_block;
use trefoil_commands::{CommandError, Flags, Traits};
use trefoil_replica::wal::LogHealth;
use trefoil_script::Sha;
use trefoil_store::reservation;
use trefoil_store::slot::slot_of;
use trefoil_store::txn::Txn;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::errors::{MISCONF, unknown_command, wrong_arity};
use super::locks::Locks;
use super::memory::Room;
use super::script::Ending;
use super::{Flow, Ran, UNDER_LEASE, Worker};
use crate::journal::Recorded;
use crate::session::Session;
use crate::session::transaction::QueuedCall;
use crate::table::{Entry, Names, Run, TABLE, WRAPPED_AT};
use stored::ReplyKey;

const ID_LEN_MAX: usize = 256;

const CROSS_SLOT: CommandError =
    CommandError::Other("CROSSSLOT Keys in request don't hash to the same slot");

/// A valid call of ONCE.
#[derive(Clone, Copy)]
pub(super) struct Once<'a> {
    pub(super) id: &'a [u8],
    /// The command to run, which has at least one key.
    pub(super) entry: &'static Entry,
    pub(super) args: Args<'a>,
    /// The digest of its script, for EVAL and EVALSHA.
    pub(super) sha: Option<Sha>,
}

impl Worker {
    /// Refuses a call of ONCE before it is queued or forwarded. Another node might not know ONCE,
    /// or might allow a command that is disabled here.
    pub(super) fn refusal_of_once(&self, entry: &Entry, args: Args<'_>) -> Option<String> {
        if !entry.spec.flags.has(Flags::WRAPS) {
            return None;
        }
        let level = self.node.feature_level.check(entry.spec.level, &entry.full_name);
        level.err().or_else(|| Some(self.check_once(args).err()?.text().into()))
    }

    /// Checks the id, and that the command is one that ONCE can run.
    fn check_once<'a>(&self, call: Args<'a>) -> Result<Once<'a>, CommandError> {
        let (id, args) = (call.get(1), call.skip(WRAPPED_AT));
        if id.is_empty() || id.len() > ID_LEN_MAX {
            let text = format!("ERR the id of ONCE must have 1 to {ID_LEN_MAX} bytes");
            return Err(CommandError::Detailed(text));
        }
        let unknown = || CommandError::Detailed(unknown_command(Names::Client, args));
        let entry = TABLE.resolve(args).ok_or_else(unknown)?;
        if !entry.spec.takes(args.len()) {
            return Err(CommandError::Detailed(wrong_arity(&entry.full_name)));
        }
        if let Some(reason) = why_unsupported(entry, args) {
            let name = &entry.full_name;
            return Err(CommandError::Detailed(format!("ERR ONCE cannot run '{name}': {reason}")));
        }
        // Writes to several shards would not replicate or move together with the reply.
        let mut slots = entry.key_indexes(args).map(|at| slot_of(args.get(at)));
        let first = slots.next();
        if self.is_partitioned() && slots.any(|slot| Some(slot) != first) {
            return Err(CROSS_SLOT);
        }
        Ok(Once { id, entry, args, sha: None })
    }

    /// Runs ONCE outside MULTI.
    pub fn run_once(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        out: &mut ReplyBuf,
    ) -> Result<Ran, CommandError> {
        let once @ Once { id, entry, args, .. } = self.check_once(args)?;
        let Run::Data(_, locking) = entry.run else {
            return self.run_script(session, (entry, args), Some(id), out);
        };
        self.publish_much();
        let room = self.room();
        if self.node.log.holds_writes() || room == Room::Soon {
            return Ok(Ran::independent(Flow::Retry));
        }
        let Some(locks) = self.lock_more(session, args, entry, locking) else {
            return Ok(Ran::independent(Flow::Retry));
        };
        let (is_exclusive, start) = (locks == Locks::Everything, out.position());
        let admitted = self.admit_once(room == Room::None);
        let (result, depends_on) = self.in_transaction(session.db, is_exclusive, |worker, txn| {
            let result = worker.run_data_once(session, (once, admitted), txn, out);
            let reply =
                result.as_ref().map_or_else(Recorded::Error, |()| Recorded::Output(out, start));
            worker.record_reply(session, txn, true, reply);
            result
        });
        if is_exclusive {
            self.leave_exclusive();
        }
        // An error is stored too, so it waits for the log like any other reply.
        let flow = result
            .map_or_else(|it| self.fail(entry, session, &it, start, out), |()| Flow::Continue);
        Ok(Ran {
            flow,
            depends_on: if self.leased { depends_on.max(UNDER_LEASE) } else { depends_on },
        })
    }

    /// Runs ONCE within EXEC, which has been admitted as a write.
    pub(super) fn run_queued_once(
        &mut self,
        session: &mut Session,
        args: Args<'_>,
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<(), CommandError> {
        let once @ Once { id, entry, args, .. } = self.check_once(args)?;
        match entry.runs_script() {
            true => self.run_queued_script(session, (entry, args), Some(id), txn, out),
            false => self.run_data_once(session, (once, Ok(())), txn, out),
        }
    }

    /// Fails if a reply cannot be stored now.
    pub(super) fn admit_once(&self, is_out_of_memory: bool) -> Result<(), CommandError> {
        if self.node.log.health() != LogHealth::Writing {
            Err(CommandError::Other(MISCONF))
        } else if is_out_of_memory {
            Err(CommandError::Detailed(self.out_of_memory_error().into()))
        } else {
            Ok(())
        }
    }

    fn run_data_once(
        &mut self,
        session: &mut Session,
        (once, admitted): (Once<'_>, Result<(), CommandError>),
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
    ) -> Result<(), CommandError> {
        let call = QueuedCall { entry: once.entry, db: session.db, args: once.args };
        self.run_or_replay(session, (once, admitted), txn, out, |worker, session, txn, out| {
            worker.run_in_transaction(session, &call, txn, out).map(|_| Ending::Replied)
        })
        .map(drop)
    }

    /// Repeats the stored reply, if there is one. Otherwise it fails with the error in `admitted`,
    /// or calls `run` and stores the result.
    pub(super) fn run_or_replay(
        &mut self,
        session: &mut Session,
        (once, admitted): (Once<'_>, Result<(), CommandError>),
        txn: &mut Txn<'_>,
        out: &mut ReplyBuf,
        run: impl FnOnce(
            &mut Worker,
            &mut Session,
            &mut Txn<'_>,
            &mut ReplyBuf,
        ) -> Result<Ending, CommandError>,
    ) -> Result<Ending, CommandError> {
        session.history.has_used_data = true;
        let key = ReplyKey::new(session.login.name(), once);
        txn.select(session.db);
        if let Some(stored) = key.load(txn, session.protocol) {
            out.extend(&stored?);
            return Ok(Ending::Replied);
        }
        admitted?;
        if reservation::is_lost(txn, &key.name) {
            return Err(CommandError::IN_DOUBT);
        }
        let mut reply = ReplyBuf::new();
        reply.allow(self.reply_len_max(session));
        let logged = txn.record_len();
        let result = match run(self, session, txn, &mut reply) {
            Ok(ending @ (Ending::Restart(_) | Ending::Postponed)) => return Ok(ending),
            result => result.map(|_| reply.into_bytes()),
        };
        // A script may have selected another database.
        txn.select(session.db);
        let deadline = txn.now_ms() + self.node.settings.once_ttl_ms.load(Relaxed);
        // Clients retry -OOM with the same id.
        let is_refusal = result
            .as_ref()
            .map_or_else(CommandError::is_out_of_memory, |it| it.starts_with(b"-OOM "));
        if !is_refusal || txn.record_len() != logged {
            key.store(txn, session.protocol, &result, deadline);
        }
        reservation::release(txn, &key.name);
        out.extend(&result?);
        Ok(Ending::Replied)
    }
}

fn why_unsupported(entry: &Entry, args: Args<'_>) -> Option<&'static str> {
    let spec = &entry.spec;
    let blocks = may_block(spec, args);
    let is_data = matches!(entry.run, Run::Data(..)) && !entry.has(Traits::MEMCACHED);
    if spec.flags.has(Flags::READONLY) {
        Some("it only reads, so send it without ONCE")
    } else if !spec.flags.has(Flags::WRITE) || !(is_data || entry.runs_script()) {
        Some("only scripts and commands that write keys are supported")
    } else if entry.key_indexes(args).next().is_none() {
        Some("it names no key, so its reply has no slot to be stored in")
    } else if blocks {
        Some("it can block; use its non-blocking form")
    } else if !spec.unknown_keys.is_empty() || entry.has(Traits::EXTERNAL_EFFECTS) {
        Some("its effects are not confined to the keys that it names")
    } else {
        None
    }
}
