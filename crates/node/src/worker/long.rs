//! Runs commands that would hold their locks too long on detached copies of their keys; see
//! [`crate::long_calls`].

use std::sync::Arc;

use trefoil_commands::{CommandError, Flags, Group, Hold, Traits};
use trefoil_wire::resp::ReplyBuf;

use super::dispatch::{Admitted, Command};
use super::executor::{Denial, Intent, Progress, Scope};
use super::{Flow, Wake, Worker};
use crate::invoke::string_len_max;
use crate::long_calls::{Completion, Effort, Finished, LongCall};
use crate::session::{Restrictions, Session, Suspended};
use crate::table::Entry;
use crate::waiters::Request;

/// A command with at least this many elements (about a millisecond) moves to the background thread.
const HANDED_OVER_MIN: u64 = 20_000;
/// The same under [`Hold::Minimal`].
const MINIMAL_HANDED_OVER_MIN: u64 = 16;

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
        !self.replica.topology().merges()
            || entry.spec.group == Group::Json
            || entry.has(Traits::COPIES_VALUE)
            || !(entry.spec.flags.has(Flags::WRITE) || entry.spec.group == Group::Document)
    }

    /// Runs a command that visits about `elements` elements.
    #[cold]
    pub(super) fn run_long(
        &mut self,
        session: &mut Session,
        admitted: Admitted<'_>,
        elements: u64,
        out: &mut ReplyBuf,
    ) -> Flow {
        // IDMP uses a key that the call does not name, and which would not be detached.
        if admitted.command.entry.has(Traits::IDEMPOTENCE_KEY) {
            return self.run_data(session, admitted, None, Hold::Long, out);
        }
        let role_generation = self.replica.replication.role_generation();
        let corrections = self.replica.corrections();
        let effort = Effort { elements, failures: 0, role_generation, corrections };
        self.try_long(session, admitted, effort, out)
    }

    fn try_long(
        &mut self,
        session: &mut Session,
        admitted: Admitted<'_>,
        effort: Effort,
        out: &mut ReplyBuf,
    ) -> Flow {
        let Some(call) = self.detach_keys(session, admitted, effort, out) else {
            return Flow::Retry;
        };
        let handed_over_min = match self.first_hold {
            Hold::Minimal => MINIMAL_HANDED_OVER_MIN,
            Hold::Brief | Hold::Long => HANDED_OVER_MIN,
        };
        if effort.elements < handed_over_min {
            // Later records of other workers cannot be published before this worker's.
            self.executor.publish();
            return self.adopt(session, admitted, call.run(), out);
        }
        session.restrictions.set(Restrictions::WAITS);
        let (completion, flow) = match self.node.long_calls.hand_over(call, session.address) {
            Ok(completion) => (completion, Flow::Wait),
            Err(call) => (self.run_outside(session, *call), Flow::Retry),
        };
        session.suspended = Some(Suspended::Long(completion));
        flow
    }

    /// Runs a command on this thread but outside the gate, so that only this worker's clients wait.
    /// Earlier records are published first. The result is validated and installed in the next turn.
    fn run_outside(&mut self, session: &Session, call: LongCall) -> Arc<Completion> {
        let wake = self.end_turn();
        self.executor.publish();
        self.replica.wake(wake);
        let completion = Completion::kept(session.address, call.run());
        self.replica.wake(Wake::One(self.index));
        completion
    }

    /// Returns `None` if the worker is outside the gate.
    fn detach_keys(
        &mut self,
        session: &mut Session,
        Admitted { command: Command { entry, args }, admission }: Admitted<'_>,
        effort: Effort,
        out: &mut ReplyBuf,
    ) -> Option<Box<LongCall>> {
        let (db, table) = (session.db, self.replica.keyspace.table_of(session.db));
        let permit = self.executor.lock_keys(admission, entry, args, db).ok()?;
        let keys = entry.key_indexes(args).map(|at| (table, args.get(at)));
        let in_table = |(db, key)| (self.replica.keyspace.table_of(db), key);
        let keys = keys.chain(entry.destination(args).map(in_table));
        let scope = Scope { session, out };
        let detached = self.executor.step(permit, scope, |txn| txn.detach_keys(keys));
        Some(Box::new(LongCall {
            request: Request::new(entry, args),
            db,
            protocol: session.protocol,
            string_len_max: string_len_max(&self.replica.settings),
            reply_len_max: self.reply_len_max(session),
            writer: self.executor.writer_for(&detached),
            detached,
            effort,
        }))
    }

    /// Installs the result of a detached command in its keys and writes the reply.
    fn adopt(
        &mut self,
        session: &mut Session,
        admitted @ Admitted { command: Command { entry, args }, admission }: Admitted<'_>,
        finished: Finished,
        out: &mut ReplyBuf,
    ) -> Flow {
        let Finished { detached, mut writer, reply, result, depends_on, mut effort, took_ns } =
            finished;
        let start = out.position();
        let progress = if result == Ok(true) {
            Ok(Progress::Pending(()))
        } else if writer.log.is_empty() {
            write_reply(result, reply, out)
        } else {
            // Publish first, so that the record need not be copied under the locks.
            self.executor.publish();
            let Ok(permit) = self.executor.lock_keys(admission, entry, args, session.db) else {
                return Flow::Retry;
            };
            let (scope, events) = (Scope { session, out }, || entry.spec.events(args));
            self.executor.transact(permit, None, scope, events, |txn, scope| {
                match txn.adopt(&detached, &mut writer) {
                    true => write_reply(result, reply, scope.out),
                    false => Ok(Progress::Pending(())),
                }
            })
        };
        let flow = match progress {
            Ok(Progress::Replied) => Flow::Continue,
            Ok(Progress::Pending(())) => {
                effort.failures += 1;
                return match effort.failures {
                    FAILURES_MAX => self.run_data(session, admitted, None, Hold::Long, out),
                    _ => self.try_long(session, admitted, effort, out),
                };
            }
            Err(error) => {
                self.fail(entry, session, &self.error_of(session, entry, error), start, out)
            }
        };
        self.executor.depend_on(depends_on);
        self.stats.note_ran(entry, session, args, took_ns);
        flow
    }

    /// Takes the result of a background command. Returns `None` if the command must run again.
    pub(super) fn resume_long(
        &mut self,
        session: &mut Session,
        command @ Command { entry, args }: Command<'_>,
        completion: &Completion,
        out: &mut ReplyBuf,
    ) -> Option<Flow> {
        let Some(role_generation) = completion.finished_in() else { return Some(Flow::Wait) };
        // A follower checked the read's consistency when the keys were detached.
        let admission = match role_generation == self.replica.replication.role_generation() {
            true => match self.executor.admit(Intent::to_complete(entry, session.address.id)) {
                Err(Denial::Wait) => return Some(Flow::Retry),
                admitted => admitted.ok(),
            },
            false => None,
        };
        session.restrictions.clear(Restrictions::WAITS);
        let suspended = session.suspended.take();
        let admission = admission.filter(|_| !self.router().has_stale_token(entry, args))?;
        // Quorums, barriers, primaries and shard ownership must hold when a write gets its dot. A
        // read was complete when its keys were detached.
        if self.replica.topology().merges()
            && completion.needs_keys()
            && let Some(flow) = self.screen_for_data(session, command, out)
        {
            if flow == Flow::Retry {
                session.restrictions.set(Restrictions::WAITS);
                session.suspended = suspended;
            }
            return Some(flow);
        }
        let finished = completion.take()?;
        if self.replica.may_show_void(session.write_quorum(), finished.effort.corrections) {
            return None;
        }
        if entry.spec.flags.has(Flags::WRITE) && !self.executor.slots().serves_keys(entry, args) {
            return None;
        }
        Some(self.adopt(session, Admitted { command, admission }, finished, out))
    }
}

fn write_reply(
    result: Result<bool, CommandError>,
    reply: Vec<u8>,
    out: &mut ReplyBuf,
) -> Result<Progress<()>, CommandError> {
    result?;
    match reply.len() >= SHARED_REPLY_MIN {
        true => out.extend_shared(&Arc::new(reply)),
        false => out.extend(&reply),
    }
    Ok(Progress::Replied)
}
