//! Opens a transaction for a [`Permit`], and closes it.
//!
//! Invariants: the reply to a forwarded write is in the record that holds its effects. A reply
//! depends on every record that its command has read or written.

use trefoil_clock::Lsn;
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_commands::{CommandError, Events};
use trefoil_replica::feed::notify::names_of;
use trefoil_store::txn::{Outcome, StripeId, Txn, Writer};
use trefoil_store::{Key, Keyspace};
use trefoil_wire::resp::ReplyBuf;

use super::publish::{events_since, stamp_of};
use super::serve::serve;
use super::{Executor, Locks, Permit, Writes};
use crate::journal::{Journal, Recorded};
use crate::session::Session;

/// How far a command has got in a transaction, unless it has failed.
pub(crate) enum Progress<T> {
    /// It has written its reply.
    Replied,
    /// It has no reply yet, and continues or starts again.
    Pending(T),
}

/// The session that a transaction runs for, and the buffer for its reply.
pub(crate) struct Scope<'a> {
    pub(crate) session: &'a mut Session,
    pub(crate) out: &'a mut ReplyBuf,
}

impl Executor {
    /// Runs one command in a transaction. `key` is its only key, for [`Locks::Key`]. `events` names
    /// its keyspace notifications. After an error, the caller replaces the output with that error.
    #[inline]
    pub(crate) fn transact<T>(
        &mut self,
        permit: Permit,
        key: Option<&Key<'_>>,
        Scope { session, out }: Scope<'_>,
        events: impl Fn() -> Events,
        body: impl FnOnce(&mut Txn<'_>, Scope<'_>) -> Result<Progress<T>, CommandError>,
    ) -> Result<Progress<T>, CommandError> {
        debug_assert!(self.nested.is_none(), "a nested command uses the open transaction");
        let classes = self.replica.notifier.classes();
        if classes != 0 {
            self.notify_of_records(classes);
        }
        let (keyspace, start) = (&self.replica.keyspace, out.position());
        // The transaction ends with this block, because `commit` would copy it.
        let (result, outcome) = {
            let mut txn = match (permit.locks, key) {
                (Locks::Key, Some(key)) => Txn::single(keyspace, &mut self.writer, session.db, key),
                _ => open(&permit, keyspace, &mut self.writer, session.db, &mut self.stripes),
            };
            txn.set_author(session.author());
            let result = body(&mut txn, Scope { session, out });
            // Default names need a note only to set the command apart from blocked ones.
            if txn.needs_event_names()
                && (events() != Events::default()
                    || !txn.arrivals().is_empty()
                    || txn.logs_author())
            {
                txn.log_event_names(0, names_of(events()));
            }
            txn.set_author(0);
            if let Some(journal) = &mut session.journal
                && permit.writes != Writes::Nothing
                && txn.stamp().is_some()
            {
                log_result(journal, &mut txn, &result, Recorded::Output(out, start));
            }
            // Sent under the locks, so that events have the same order as the changes.
            if classes != 0 {
                let events = events_since(&txn, 0, classes, events());
                self.replica.notify(events, stamp_of(&txn), txn.basis());
            }
            if !txn.arrivals().is_empty() {
                serve(&self.node, &mut txn, &mut self.served);
            }
            (result, txn.outcome())
        };
        self.depend_on_outcome(outcome);
        self.notified_len = self.writer.log.len();
        if !self.writer.arrivals.is_empty() {
            self.serve_left();
        }
        self.unlock(permit.locks);
        result
    }

    /// Runs a step of a command that replies later, such as detaching its keys.
    pub(crate) fn step<T>(
        &mut self,
        permit: Permit,
        scope: Scope<'_>,
        body: impl FnOnce(&mut Txn<'_>) -> T,
    ) -> T {
        let body = |txn: &mut Txn<'_>, _: Scope<'_>| Ok(Progress::Pending(body(txn)));
        match self.transact(permit, None, scope, Events::default, body) {
            Ok(Progress::Pending(result)) => result,
            Ok(Progress::Replied) | Err(_) => unreachable!("a step has no reply"),
        }
    }

    /// Lends the writer to code that opens its own transactions, such as a change of the catalog.
    /// The reply depends on the records that it writes.
    pub(crate) fn write<T>(
        &mut self,
        permit: Permit,
        body: impl FnOnce(&Keyspace, &mut Writer) -> T,
    ) -> T {
        let is_write = matches!(permit.writes, Writes::Keys | Writes::Catalog | Writes::Release);
        assert!(is_write, "admitted as a write");
        let before = self.writer.log.len();
        let result = body(&self.replica.keyspace, &mut self.writer);
        if self.writer.log.len() > before {
            self.depend_on(self.replica.keyspace.sequencer().last_lsn());
        }
        self.unlock(permit.locks);
        result
    }

    #[inline]
    pub(super) fn depend_on_outcome(&mut self, Outcome { written, depends_on }: Outcome) {
        debug_assert!(written.is_none_or(|lsn| lsn <= depends_on), "a reply waits for its write");
        let passes = is_planted(Defect::ReadPassesGate) && written.is_none();
        self.depend_on(if passes { Lsn::ZERO } else { depends_on });
    }
}

/// Opens a transaction on the collected stripes, or on the whole keyspace.
pub(super) fn open<'a>(
    permit: &Permit,
    keyspace: &'a Keyspace,
    writer: &'a mut Writer,
    db: u8,
    stripes: &mut Vec<StripeId>,
) -> Txn<'a> {
    match permit.locks {
        Locks::Stripes => Txn::several(keyspace, writer, db, stripes),
        Locks::Gate | Locks::GateForTurn => Txn::exclusive(keyspace, writer, db),
        Locks::Key => unreachable!("a permit for one key comes with that key"),
    }
}

/// Logs the reply or the error of a forwarded command. One that will run again has only deleted
/// expired keys.
pub(super) fn log_result<T>(
    journal: &mut Journal,
    txn: &mut Txn<'_>,
    result: &Result<Progress<T>, CommandError>,
    output: Recorded<'_>,
) {
    match result {
        Ok(Progress::Pending(_)) => {}
        Ok(Progress::Replied) => journal.record(txn, output),
        Err(error) => journal.record(txn, Recorded::Error(error)),
    }
}
