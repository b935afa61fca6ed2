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
use trefoil_script::Sha;
use trefoil_store::reservation;
use trefoil_store::slot::slot_of;
use trefoil_store::txn::Txn;
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::dispatch::Command;
use super::errors::{unknown_command, wrong_arity};
use super::executor::{Intent, Memory, Progress, Scope, Writes};
use super::script::Restart;
use super::{Flow, Worker};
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
    /// Refuses a call of ONCE before it is queued or forwarded. Another node might allow a command
    /// that is disabled here.
    pub(super) fn refusal_of_once(&self, entry: &Entry, args: Args<'_>) -> Option<String> {
        if !entry.spec.flags.has(Flags::WRAPS) {
            return None;
        }
        match self.check_once(args) {
            Ok(once) => self.check_level(once.entry).err(),
            Err(error) => Some(error.text().into()),
        }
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
        if self.executor.is_partitioned() && slots.any(|slot| Some(slot) != first) {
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
    ) -> Result<Flow, CommandError> {
        let once @ Once { id, entry, args, .. } = self.check_once(args)?;
        if entry.runs_script() {
            return self.run_script(session, entry, args, Some(id), out);
        }
        let (db, start) = (session.db, out.position());
        let permit =
            self.executor.admit_for(Some(session), once_intent(session)).and_then(|admission| {
                let locks = self.executor.locks_of(entry, args, db);
                self.executor.lock(admission, locks)
            });
        let permit = match permit {
            Ok(permit) => permit,
            Err(denial) => return Ok(self.deny(entry, session, denial, out)),
        };
        self.note_keys("once", entry.key_indexes(args).map(|at| args.get(at)));
        let scope = Scope { session, out };
        let result = self.transact_nested(permit, db, scope, |worker, txn, scope| {
            let admitted = worker.admit_once();
            worker.run_data_once(scope, once, admitted, txn)
        });
        Ok(result.map_or_else(|it| self.fail(entry, session, &it, start, out), |_| Flow::Continue))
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
            true => self.run_queued_script(session, Command { entry, args }, Some(id), txn, out),
            false => self.run_data_once(Scope { session, out }, once, Ok(()), txn).map(drop),
        }
    }

    /// Admits the open transaction as a write. Fails if a reply cannot be stored now.
    pub(super) fn admit_once(&mut self) -> Result<(), CommandError> {
        self.executor.admit_first_write(true).map_err(|refusal| self.executor.error(refusal))
    }

    fn run_data_once(
        &mut self,
        scope: Scope<'_>,
        once: Once<'_>,
        admitted: Result<(), CommandError>,
        txn: &mut Txn<'_>,
    ) -> Result<Progress<Restart>, CommandError> {
        let call = QueuedCall { entry: once.entry, db: scope.session.db, args: once.args };
        self.run_or_replay(scope, once, admitted, txn, |worker, session, txn, out| {
            worker.run_in_transaction(session, &call, txn, out).map(|_| Progress::Replied)
        })
    }

    /// Repeats the stored reply, if there is one. Otherwise it fails with the error in `admitted`,
    /// or calls `run` and stores the result.
    pub(super) fn run_or_replay(
        &mut self,
        Scope { session, out }: Scope<'_>,
        once: Once<'_>,
        admitted: Result<(), CommandError>,
        txn: &mut Txn<'_>,
        run: impl FnOnce(
            &mut Worker,
            &mut Session,
            &mut Txn<'_>,
            &mut ReplyBuf,
        ) -> Result<Progress<Restart>, CommandError>,
    ) -> Result<Progress<Restart>, CommandError> {
        session.history.has_used_data = true;
        let key = ReplyKey::new(session.login.name(), once);
        txn.select(session.db);
        if let Some(stored) = key.load(txn, session.protocol) {
            out.extend(&stored?);
            return Ok(Progress::Replied);
        }
        admitted?;
        if reservation::is_lost(txn, &key.name) {
            return Err(CommandError::IN_DOUBT);
        }
        let mut reply = ReplyBuf::new();
        reply.allow(self.reply_len_max(session));
        let logged = txn.record_len();
        let result = match run(self, session, txn, &mut reply) {
            Ok(pending @ Progress::Pending(_)) => return Ok(pending),
            result => result.map(|_| reply.into_bytes()),
        };
        // A script may have selected another database.
        txn.select(session.db);
        let deadline = txn.now_ms() + self.replica.settings.once_ttl_ms.load(Relaxed);
        // Clients retry -OOM with the same id.
        let is_refusal = result
            .as_ref()
            .map_or_else(CommandError::is_out_of_memory, |it| it.starts_with(b"-OOM "));
        if !is_refusal || txn.record_len() != logged {
            key.store(txn, session.protocol, &result, deadline);
        }
        reservation::release(txn, &key.name);
        out.extend(&result?);
        Ok(Progress::Replied)
    }
}

/// ONCE stores its reply even if the command writes nothing.
pub(super) fn once_intent(session: &Session) -> Intent {
    let client = Some(session.address.id);
    Intent { writes: Writes::UnlessRepeated, memory: Memory::RequiredToWrite, client }
}

fn why_unsupported(entry: &Entry, args: Args<'_>) -> Option<&'static str> {
    let spec = &entry.spec;
    let blocks = may_block(spec, args);
    let is_data = matches!(entry.run, Run::Data(..)) && !entry.has(Traits::MEMCACHED);
    if spec.flags.has(Flags::READONLY) {
        Some("it only reads, so send it without ONCE")
    } else if entry.has(Traits::MIGRATION) {
        Some("it is internal to `trefoil migrate`")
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
