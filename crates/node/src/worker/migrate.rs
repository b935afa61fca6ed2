//! MIGRATE on the source: snapshots the keys, parks the client during the transfer, then deletes
//! the keys.
//!
//! Invariant: a key is deleted only if the target acknowledged exactly the version that the key
//! still has. Other clients may write during the transfer, and their writes are never lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_commands::{CommandError, Migrate};
use trefoil_store::txn::Txn;
use trefoil_store::txn::WriteOrder;
use trefoil_wire::refusal::Refusal;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::Worker;
use super::dispatch::{Admitted, Command};
use super::executor::{Denial, Intent, Permit, Scope};
use crate::mail::transfer::{Migration, Reporter, SentKey, Transfer};
use crate::session::{Restrictions, Session, Suspended};
use crate::table::Entry;
use crate::worker::Flow;

/// With REPLACE, a key that changes during its transfer is sent up to this many times.
const ATTEMPTS_MAX: u32 = 3;

const NOT_WRITABLE: &str = "ERR MIGRATE cannot delete its keys because this node stopped accepting writes \
                            for them; the target may have copies, so repeat the command with REPLACE";

impl Worker {
    /// Starts a MIGRATE whose handler has accepted the arguments.
    #[cold]
    pub(super) fn start_migration(
        &mut self,
        session: &mut Session,
        Admitted { command, admission }: Admitted<'_>,
        out: &mut ReplyBuf,
    ) -> Flow {
        let Command { entry, args } = command;
        // With many keys the handler ran under the exclusive gate, and the role may have changed
        // since.
        let Ok(permit) = self.executor.lock_keys(admission, entry, args, session.db) else {
            return Flow::Retry;
        };
        let request = Migrate::parse(args).expect("the handler parsed the same arguments");
        let names = request.keys.clone().map(|at| args.get(at)).collect();
        let migration = Migration {
            request,
            report: Arc::default(),
            attempts: 0,
            role_generation: self.replica.replication.role_generation(),
            table: self.replica.keyspace.table_of(session.db),
            depends_on: Lsn::ZERO,
        };
        self.stats.on_ran(entry, session, args, self.stats.last_lap());
        self.start_transfer(Scope { session, out }, entry, permit, migration, names)
    }

    fn start_transfer(
        &mut self,
        Scope { session, out }: Scope<'_>,
        entry: &Entry,
        permit: Permit,
        mut migration: Migration,
        names: BTreeSet<&[u8]>,
    ) -> Flow {
        let (keys, snapshot) = self.executor.step(permit, Scope { session, out }, |txn| {
            let existing = names.into_iter().filter_map(|name| {
                let meta = txn.peek(&txn.key(name))?;
                Some(SentKey { name: name.into(), version: meta.version, deadline: meta.deadline })
            });
            let keys: Vec<SentKey> = existing.collect();
            let snapshot = txn.detach_keys(keys.iter().map(|key| (migration.table, &*key.name)));
            (keys, snapshot)
        });
        migration.depends_on = migration.depends_on.max(self.executor.take_dependency());
        if keys.is_empty() {
            let result = if migration.attempts == 0 {
                Ok("NOKEY")
            } else {
                Err(Refusal::ChangedDuringMigrate.text())
            };
            return self.end_migration(session, entry, result, migration.depends_on, out);
        }
        migration.attempts += 1;
        migration.report = Arc::default();
        let reporter = Reporter {
            report: None,
            slot: Arc::clone(&migration.report),
            client: session.address,
            post: Arc::clone(&self.node.post),
        };
        let (request, writer) = (migration.request.clone(), self.executor.writer_for(&snapshot));
        self.node.post.start_transfer(Box::new(Transfer {
            request,
            keys,
            snapshot,
            writer,
            db: session.db,
            reporter,
        }));
        session.suspended = Some(Suspended::Migration(Box::new(migration)));
        session.restrictions.set(Restrictions::WAITS);
        Flow::Wait
    }

    /// Continues the session's MIGRATE once its transfer has ended.
    pub(super) fn resume_migration(
        &mut self,
        session: &mut Session,
        Command { entry, args }: Command<'_>,
        out: &mut ReplyBuf,
    ) -> Flow {
        let Some(Suspended::Migration(migration)) = session.suspended.take() else {
            unreachable!("the caller has found it")
        };
        let (slot, db) = (Arc::clone(&migration.report), session.db);
        let Some(report) = slot.get() else {
            session.suspended = Some(Suspended::Migration(migration));
            return Flow::Wait;
        };
        let admitted = self.may_finish(session, &migration).then(|| {
            let admission = self.executor.admit(Intent::to_complete(entry, session.address.id))?;
            Ok((admission, self.executor.lock_keys(admission, entry, args, db)?))
        });
        if let Some(Err(Denial::Wait)) = admitted {
            session.suspended = Some(Suspended::Migration(migration));
            return Flow::Retry;
        }
        session.restrictions.clear(Restrictions::WAITS);
        let serves_keys = self.executor.serves_keys(db, entry, args, session.term());
        let Some(Ok((admission, permit))) = admitted.filter(|_| serves_keys) else {
            return self.end_migration(session, entry, Err(NOT_WRITABLE), Lsn::ZERO, out);
        };
        let mut migration = *migration;
        let lacks_majority = session.lacks_majority(&self.node, entry);
        self.executor.set_order(WriteOrder { lacks_majority, ..WriteOrder::default() });
        let moved = if migration.request.copies { &[] } else { &report.restored[..] };
        let scope = Scope { session, out };
        let rewritten = self.executor.step(permit, scope, |txn| delete_unchanged(txn, moved));
        migration.depends_on = migration.depends_on.max(self.executor.take_dependency());
        // Without REPLACE, sending again could overwrite what a client of the target has written
        // since.
        let may_resend = migration.request.replaces && migration.attempts < ATTEMPTS_MAX;
        let result = match (&report.error, rewritten) {
            (Some(error), _) => Err(error.as_str()),
            (None, Some(names)) if names.is_empty() => Ok("OK"),
            (None, Some(names)) if may_resend => {
                let permit = self.executor.lock_keys(admission, entry, args, db);
                let permit = permit.expect("the worker has not left the gate since the last step");
                return self.start_transfer(
                    Scope { session, out },
                    entry,
                    permit,
                    migration,
                    names,
                );
            }
            (None, _) => Err(Refusal::ChangedDuringMigrate.text()),
        };
        self.end_migration(session, entry, result, migration.depends_on, out)
    }

    /// Whether this node still accepts writes for the keys that it sent.
    fn may_finish(&self, session: &Session, migration: &Migration) -> bool {
        let node = &self.replica;
        let shards = session.freshness.as_ref().and_then(|freshness| freshness.shards);
        let owns_shards = shards.is_none_or(|it| node.merging.served().includes(it));
        owns_shards
            && migration.role_generation == node.replication.role_generation()
            && migration.table == node.keyspace.table_of(session.db)
            && self.executor.check_followers().is_ok()
    }

    fn end_migration(
        &mut self,
        session: &Session,
        entry: &Entry,
        result: Result<&str, &str>,
        depends_on: Lsn,
        out: &mut ReplyBuf,
    ) -> Flow {
        match result {
            Ok(status) => Reply::new(out, session.protocol).simple(status),
            Err(text) => {
                self.fail(
                    entry,
                    session,
                    &CommandError::Detailed(text.into()),
                    out.position(),
                    out,
                );
            }
        }
        self.executor.depend_on(depends_on);
        Flow::Continue
    }
}

/// Deletes the keys that are as they were sent, and returns those with a newer value.
/// Returns None if a client has deleted one, which sending again would not repair.
fn delete_unchanged<'k>(txn: &mut Txn<'_>, sent: &'k [SentKey]) -> Option<BTreeSet<&'k [u8]>> {
    let (mut rewritten, mut is_any_deleted) = (BTreeSet::new(), false);
    for SentKey { name, version, deadline } in sent {
        let key = txn.key(name);
        match txn.peek(&key) {
            Some(meta) if meta.version == *version => _ = txn.delete(&key),
            Some(_) => _ = rewritten.insert(&**name),
            None => is_any_deleted |= deadline.is_none_or(|ms| ms > txn.now_ms()),
        }
    }
    (!is_any_deleted).then_some(rewritten)
}
