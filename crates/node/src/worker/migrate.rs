//! MIGRATE on the source: snapshots the keys, parks the client during the transfer, then deletes
//! the keys.
//!
//! Invariant: a key is deleted only if the target acknowledged exactly the version that the key
//! still has. Other clients may write during the transfer, and their writes are never lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_commands::{CommandError, Events, Migrate};
use trefoil_replica::wal::LogHealth;
use trefoil_store::txn::Txn;
use trefoil_wire::Args;
use trefoil_wire::resp::{Reply, ReplyBuf};

use super::admission::is_paused;
use super::{Ran, UNDER_LEASE, Worker};
use crate::mail::transfer::{Migration, Reporter, SentKey, Transfer};
use crate::session::{Restrictions, Session};
use crate::table::Entry;
use crate::worker::Flow;

/// With REPLACE, a key that changes during its transfer is sent up to this many times.
const ATTEMPTS_MAX: u32 = 3;

const NOT_WRITABLE: &str = "ERR MIGRATE cannot delete its keys because this node stopped accepting writes \
                            for them; the target may have copies, so repeat the command with REPLACE";
const CHANGED: &str = "TRYAGAIN a key was written or deleted during MIGRATE; this server kept that change \
                       and the target has the older value, so repeat the command with REPLACE";

impl Worker {
    /// Starts a MIGRATE whose handler has accepted the arguments.
    #[cold]
    pub(super) fn start_migration(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        out: &mut ReplyBuf,
    ) -> Ran {
        // With many keys the handler ran under the exclusive gate, and the role may have changed
        // since.
        if !self.may_touch_data() || self.writer.following_ms.is_some() {
            return Ran::independent(Flow::Retry);
        }
        let request = Migrate::parse(args).expect("the handler parsed the same arguments");
        let names = request.keys.clone().map(|at| args.get(at)).collect();
        let migration = Migration {
            request,
            report: Arc::default(),
            attempts: 0,
            role_generation: self.node.replication.role_generation(),
            table: self.node.keyspace.table_of(session.db),
            depends_on: Lsn::ZERO,
        };
        self.on_ran(entry, session, args, self.stopwatch.last());
        self.start_transfer(session, (entry, args), migration, names, out)
    }

    fn start_transfer(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        mut migration: Migration,
        names: BTreeSet<&[u8]>,
        out: &mut ReplyBuf,
    ) -> Ran {
        self.find_stripes(session, args, entry);
        let (keyspace, db) = (&self.node.keyspace, session.db);
        let mut txn = Txn::several(keyspace, &mut self.writer, db, &mut self.stripes);
        let existing = names.into_iter().filter_map(|name| {
            let meta = txn.peek(&keyspace.key(name))?;
            Some(SentKey { name: name.into(), version: meta.version, deadline: meta.deadline })
        });
        let keys: Vec<SentKey> = existing.collect();
        let snapshot = txn.detach_keys(keys.iter().map(|key| (migration.table, &*key.name)));
        let outcome = txn.commit();
        self.settle(Events::default(), outcome.written, usize::MAX);
        migration.depends_on = migration.depends_on.max(outcome.depends_on);
        if keys.is_empty() {
            let result = if migration.attempts == 0 { Ok("NOKEY") } else { Err(CHANGED) };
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
        let (request, writer) = (migration.request.clone(), snapshot.writer(&mut self.writer));
        self.node.post.start_transfer(Box::new(Transfer {
            request,
            keys,
            snapshot,
            writer,
            db,
            reporter,
        }));
        session.migration = Some(Box::new(migration));
        session.restrictions.set(Restrictions::WAITS);
        Ran::independent(Flow::Wait)
    }

    /// Continues the session's MIGRATE once its transfer has ended. Returns None if the session has
    /// none.
    pub(super) fn resume_migration(
        &mut self,
        session: &mut Session,
        (entry, args): (&'static Entry, Args<'_>),
        out: &mut ReplyBuf,
    ) -> Option<Ran> {
        let slot = Arc::clone(&session.migration.as_ref()?.report);
        let Some(report) = slot.get() else { return Some(Ran::independent(Flow::Wait)) };
        let is_paused =
            self.node.held(self.writer.now_ms).is_some_and(|held| is_paused(held, entry));
        if is_paused || self.node.log.holds_writes() {
            return Some(Ran::independent(Flow::Retry));
        }
        session.restrictions.clear(Restrictions::WAITS);
        let mut migration = *session.migration.take()?;
        if !self.may_finish(session, &migration) || !self.serves_keys(entry, args) {
            return Some(self.end_migration(session, entry, Err(NOT_WRITABLE), Lsn::ZERO, out));
        }
        let moved = if migration.request.copies { &[] } else { &report.restored[..] };
        self.find_stripes(session, args, entry);
        let mut txn =
            Txn::several(&self.node.keyspace, &mut self.writer, session.db, &mut self.stripes);
        let rewritten = delete_unchanged(&mut txn, moved);
        let outcome = txn.commit();
        self.settle(Events::default(), outcome.written, usize::MAX);
        migration.depends_on = migration.depends_on.max(outcome.depends_on);
        // Without REPLACE, sending again could overwrite what a client of the target has written
        // since.
        let may_resend = migration.request.replaces && migration.attempts < ATTEMPTS_MAX;
        let result = match (&report.error, rewritten) {
            (Some(error), _) => Err(error.as_str()),
            (None, Some(names)) if names.is_empty() => Ok("OK"),
            (None, Some(names)) if may_resend => {
                return Some(self.start_transfer(session, (entry, args), migration, names, out));
            }
            (None, _) => Err(CHANGED),
        };
        Some(self.end_migration(session, entry, result, migration.depends_on, out))
    }

    /// Whether this node still accepts writes for the keys that it sent.
    fn may_finish(&self, session: &Session, migration: &Migration) -> bool {
        let node = &self.node;
        let shards = session.freshness.as_ref().and_then(|freshness| freshness.shards);
        let owns_shards = node
            .regions
            .as_ref()
            .zip(shards)
            .is_none_or(|(regions, shards)| regions.quorum.served().includes(shards));
        owns_shards
            && migration.role_generation == node.replication.role_generation()
            && migration.table == node.keyspace.table_of(session.db)
            && self.writer.following_ms.is_none()
            && !node.replication.is_blocked()
            && node.log.health() == LogHealth::Writing
    }

    fn end_migration(
        &mut self,
        session: &Session,
        entry: &Entry,
        result: Result<&str, &str>,
        depends_on: Lsn,
        out: &mut ReplyBuf,
    ) -> Ran {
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
        let depends_on = if self.leased { depends_on.max(UNDER_LEASE) } else { depends_on };
        Ran { flow: Flow::Continue, depends_on }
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
