//! Runs commands that would hold their locks too long on detached copies of their keys; see
//! [`crate::long_calls`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{Flags, Group, Traits};
use trefoil_replica::wal::LogHealth;
use trefoil_store::txn::{Outcome, Txn};
use trefoil_wire::Args;
use trefoil_wire::resp::ReplyBuf;

use super::admission::is_paused;
use super::{Ran, UNDER_LEASE, Wake, Worker};
use crate::journal::Recorded;
use crate::long_calls::{Completion, Effort, Finished, LongCall};
use crate::session::{Restrictions, Session};
use crate::table::{Entry, Run};
use crate::waiters::Request;
use crate::worker::Flow;

/// A command with at least this many elements (about a millisecond) moves to the background thread.
const HANDED_OVER_MIN: u64 = 20_000;

/// After this many conflicts with concurrent writes, the command runs under its locks.
const FAILURES_MAX: u32 = 3;

/// Replies of at least this size are passed on without copying.
const SHARED_REPLY_MIN: usize = 16 << 10;

impl Worker {
    /// Whether a command may run on detached keys. They have no CRDT metadata, which most writes
    /// need in the merging modes. The effects of a JSON command depend only on its documents. A Yjs
    /// document's cache would be lost whenever a merge copies the detached value.
    #[inline]
    pub(super) fn may_detach(&self, entry: &Entry) -> bool {
        self.node.regions.is_none()
            || entry.spec.group == Group::Json
            || !(entry.spec.flags.has(Flags::WRITE) || entry.spec.group == Group::Document)
    }

    /// Runs a command that visits about `elements` elements.
    #[cold]
    pub(super) fn run_long(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        elements: u64,
        out: &mut ReplyBuf,
    ) -> Ran {
        // IDMP uses a key that the call does not name, and which would not be detached.
        if entry.has(Traits::IDEMPOTENCE_KEY) {
            return self.run_under_locks(session, (entry, args), out);
        }
        let effort = Effort {
            elements,
            failures: 0,
            role_generation: self.node.replication.role_generation(),
        };
        self.try_long(session, (entry, args), effort, out)
    }

    fn try_long(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        effort: Effort,
        out: &mut ReplyBuf,
    ) -> Ran {
        let call = self.detach_keys(session, (entry, args), effort);
        if effort.elements < HANDED_OVER_MIN {
            // Later records of other workers cannot be published before this worker's.
            self.publish();
            return self.adopt(session, (entry, args), call.run(), out);
        }
        session.restrictions.set(Restrictions::WAITS);
        let (promised, flow) = match self.node.long_calls.hand_over(call, session.address) {
            Ok(promised) => (promised, Flow::Wait),
            Err(call) => (self.run_outside(session, *call), Flow::Retry),
        };
        session.promised = Some(promised);
        Ran::independent(flow)
    }

    /// Runs a command on this thread but outside the gate, so that only this worker's clients wait.
    /// Earlier records are published first. The result is validated and installed in the next turn.
    fn run_outside(&mut self, session: &Session, call: LongCall) -> Arc<Completion> {
        let wake = self.end_turn();
        self.publish();
        self.node.wake(wake);
        let promised = Completion::kept(session.address, call.run());
        self.node.wake(Wake::One(self.index));
        promised
    }

    fn detach_keys(
        &mut self,
        session: &Session,
        (entry, args): (&'static Entry, Args<'_>),
        effort: Effort,
    ) -> Box<LongCall> {
        self.find_stripes(session, args, entry);
        let keyspace = &self.node.keyspace;
        let (db, table) = (session.db, keyspace.table_of(session.db));
        let keys = entry.key_indexes(args).map(|at| (table, args.get(at)));
        let apart =
            Txn::several(keyspace, &mut self.writer, db, &mut self.stripes).detach_keys(keys);
        let writer = apart.writer(&mut self.writer);
        let string_len_max = self.node.settings.proto_max_bulk_len.load(Relaxed) as usize;
        let (request, protocol) = (Request::new(entry, args), session.protocol);
        let reply_len_max = self.reply_len_max(session);
        Box::new(LongCall {
            request,
            db,
            protocol,
            string_len_max,
            reply_len_max,
            apart,
            writer,
            effort,
        })
    }

    /// Installs the result of a detached command in its keys and writes the reply.
    fn adopt(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        finished: Finished,
        out: &mut ReplyBuf,
    ) -> Ran {
        let Finished { apart, mut writer, reply, result, mut depends_on, mut effort, took_ns } =
            finished;
        let mut is_valid = result != Ok(true);
        if is_valid && !writer.log.is_empty() {
            // Publish first, so that the record need not be copied under the locks.
            self.publish();
            self.find_stripes(session, args, entry);
            let node = Arc::clone(&self.node);
            let (keyspace, db) = (&node.keyspace, session.db);
            let mut txn = Txn::several(keyspace, &mut self.writer, db, &mut self.stripes);
            is_valid = txn.adopt(&apart, &mut writer);
            if is_valid {
                let reply =
                    result.as_ref().map_or_else(Recorded::Error, |_| Recorded::Bytes(&reply));
                session.journal.iter_mut().for_each(|journal| journal.record(&mut txn, reply));
            }
            let own_len = super::serve_arrived(&node, &mut txn, &mut self.served);
            let Outcome { written, .. } = txn.commit();
            self.settle(entry.spec.events(args), written, own_len);
            depends_on = written.unwrap_or(depends_on);
        }
        if !is_valid {
            effort.failures += 1;
            return match effort.failures {
                FAILURES_MAX => self.run_under_locks(session, (entry, args), out),
                _ => self.try_long(session, (entry, args), effort, out),
            };
        }
        self.note_ran(entry, session, args, took_ns);
        let mut flow = Flow::Continue;
        match result {
            Ok(_) if reply.len() >= SHARED_REPLY_MIN => out.extend_shared(&Arc::new(reply)),
            Ok(_) => out.extend(&reply),
            Err(error) => flow = self.fail(entry, session, &error, out.position(), out),
        }
        let depends_on = if self.leased { depends_on.max(UNDER_LEASE) } else { depends_on };
        Ran { flow, depends_on }
    }

    /// Runs a command under its locks, because its keys keep changing.
    fn run_under_locks(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        out: &mut ReplyBuf,
    ) -> Ran {
        let Run::Data(handler, locking) = entry.run else {
            unreachable!("only commands on data take long")
        };
        self.keeps_locks = true;
        let ran = self.run_data(session, args, (entry, handler, locking), None, out);
        self.keeps_locks = false;
        ran
    }

    /// Takes the result of a background command. Returns `None` if the command must run again.
    pub(super) fn resume_long(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        if !session.promised.as_ref()?.is_finished() {
            return Some(Ran::independent(Flow::Wait));
        }
        let writes = entry.spec.flags.has(Flags::WRITE);
        let is_held = self.node.held(self.writer.now_ms).is_some_and(|held| is_paused(held, entry));
        if is_held || (writes && self.node.log.holds_writes()) {
            return Some(Ran::independent(Flow::Retry));
        }
        session.restrictions.clear(Restrictions::WAITS);
        let promised = session.promised.take()?;
        // Quorums, barriers, primaries and shard ownership must hold when a write gets its dot. A
        // read was complete when its keys were detached.
        if self.node.regions.is_some()
            && promised.needs_keys()
            && let Some(ran) = self.admit_to_data(session, entry, args, out)
        {
            if ran.flow == Flow::Retry {
                session.restrictions.set(Restrictions::WAITS);
                session.promised = Some(promised);
            }
            return Some(ran);
        }
        let finished = promised.take()?;
        // A follower checked the read's consistency when the keys were detached.
        let is_of_now = finished.effort.role_generation == self.node.replication.role_generation();
        let may_write = self.writer.following_ms.is_none()
            && self.node.log.health() == LogHealth::Writing
            && self.serves_keys(entry, args);
        if !is_of_now || (writes && !may_write) {
            return None;
        }
        Some(self.adopt(session, (entry, args), finished, out))
    }
}
