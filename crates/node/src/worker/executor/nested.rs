//! Transactions that run other commands: EXEC, scripts and ONCE.
//!
//! The transaction borrows the executor's writer, so the executor gets a substitute that lets
//! connection and server commands run in between.
//!
//! Invariant: a command that writes is invoked only after the transaction was admitted as a write.

use std::sync::Arc;

use trefoil_commands::{CommandError, Flags, Hold};
use trefoil_replica::feed::notify::names_of;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::Txn;
use trefoil_wire::resp::Reply;

use super::publish::{Publication, events_since};
use super::serve::serve;
use super::transact::{log_result, open};
use super::{Executor, Obstacle, Permit, Progress, Scope, Writes};
use crate::invoke::Invocation;
use crate::journal::Recorded;
use crate::worker::Worker;

/// The state of the open transaction.
pub(super) struct Nested {
    permit: Permit,
    /// Its commands may change keys.
    may_write: bool,
    /// Its messages, held until the record that they depend on is known.
    pub(super) publications: Vec<Publication>,
}

impl Worker {
    /// Like [`Executor::transact`], for a body that runs commands through this worker.
    pub(in crate::worker) fn transact_nested<T>(
        &mut self,
        permit: Permit,
        db: u8,
        Scope { session, out }: Scope<'_>,
        body: impl FnOnce(&mut Worker, &mut Txn<'_>, Scope<'_>) -> Result<Progress<T>, CommandError>,
    ) -> Result<Progress<T>, CommandError> {
        let (node, executor) = (Arc::clone(&self.node), &mut self.executor);
        assert!(executor.nested.is_none(), "transactions do not nest");
        let classes = node.replica.notifier.classes();
        if classes != 0 {
            executor.notify_of_records(classes);
        }
        let substitute = executor.writer.stand_in();
        let mut writer = std::mem::replace(&mut executor.writer, substitute);
        let mut txn = open(&permit, &node.replica.keyspace, &mut writer, db, &mut executor.stripes);
        txn.set_author(session.author());
        let (locks, writes, start) = (permit.locks, permit.writes, out.position());
        let may_write = writes == Writes::Keys;
        executor.nested = Some(Nested { permit, may_write, publications: Vec::new() });

        let result = body(self, &mut txn, Scope { session, out });

        txn.set_author(0);
        let executor = &mut self.executor;
        let mut first_message = None;
        // One that has only published gets a record too, so that it is not published again.
        if let Some(journal) = &mut session.journal
            && writes != Writes::Nothing
            && (txn.stamp().is_some()
                || (executor.has_published() && executor.check_can_commit().is_ok()))
        {
            first_message = executor.log_messages(journal);
            log_result(journal, &mut txn, &result, Recorded::Output(out, start));
        }
        // Sent under the locks, so that messages have the same order as the changes.
        let nested = executor.nested.take().expect("only this function ends the transaction");
        executor.send_publications(session, nested.publications, &txn, first_message);
        if !txn.arrivals().is_empty() {
            serve(&node, &mut txn, &mut executor.served);
        }
        executor.depend_on_outcome(txn.commit());
        let mut substitute = std::mem::replace(&mut executor.writer, writer);
        // The transaction may have started a pause.
        executor.writer.hides_expired |= substitute.hides_expired;
        // Notifications were sent for each command as it ran.
        executor.notified_len = executor.writer.log.len();
        if !substitute.log.is_empty() {
            // A server command changed data in a separate record.
            node.replica.log.push(substitute.log.take(LogBatch::default()));
        }
        executor.writer.arrivals.append(&mut substitute.arrivals);
        if !executor.writer.arrivals.is_empty() {
            executor.serve_left();
        }
        executor.unlock(locks);
        result
    }
}

impl Executor {
    /// Whether the current command runs inside EXEC, a script or ONCE.
    #[inline]
    #[must_use]
    pub fn is_nested(&self) -> bool {
        self.nested.is_some()
    }

    /// Admits the open transaction as a write; see [`Executor::check_first_write`].
    pub(crate) fn admit_first_write(&mut self, grows: bool) -> Result<(), Obstacle> {
        let nested = self.nested.as_ref().expect("a transaction is open");
        self.check_first_write(&nested.permit, grows)?;
        self.nested.iter_mut().for_each(|nested| nested.may_write = true);
        Ok(())
    }

    /// Runs a data command in the open transaction, and sends its keyspace notifications. A
    /// blocking command behaves like its non-blocking form.
    pub(crate) fn invoke_nested(
        &mut self,
        invocation: Invocation<'_>,
        txn: &mut Txn<'_>,
        reply: Reply<'_>,
    ) -> Result<(), CommandError> {
        let Invocation { entry, args, .. } = invocation;
        let may_write = self.nested.as_ref().expect("a transaction is open").may_write;
        assert!(may_write || !entry.spec.flags.has(Flags::WRITE), "a write needs admission");
        debug_assert!(invocation.hold == Hold::Long, "an open transaction keeps its locks");
        txn.select(invocation.db);
        let (classes, before) = (self.replica.notifier.classes(), txn.record_len());
        let result = invocation.run(txn, reply);
        if classes != 0 {
            self.hold_events(events_since(txn, before, classes, entry.spec.events(args)));
        }
        if txn.needs_event_names() {
            txn.log_event_names(before, names_of(entry.spec.events(args)));
        }
        result.map(drop)
    }
}
