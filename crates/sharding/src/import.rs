//! The receiving side of a link between shards: the shared catalog, and the target's side of a migration.

use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use trefoil_clock::{Lsn, NodeId};
use trefoil_cluster::sharding::{Phase, SlotTable};
use trefoil_cluster::state::{Migration, ShardCommand, SlotSet};
use trefoil_replica::sharding::holdings_change;
use trefoil_store::catalog::Namespace;
use trefoil_store::eviction::Pool;
use trefoil_store::record::codec::{TABLES, Table};
use trefoil_store::txn::{Writer, change_catalog, import_effects};

use crate::catalog;
use crate::context::{Context, Gate, check_running};
use crate::link::{Link, Message};
use crate::purge::{log_holdings, purge_slice};

/// How long the sender's view of the cluster may be ahead of this node's.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);
const VIEW_POLL: Duration = Duration::from_millis(10);
/// Shorter than the source's timeout, so that the operator sees this side's reason.
const FOLLOWERS_TIMEOUT: Duration = Duration::from_secs(20);
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(10);
const EVICTION_SAMPLES: usize = 5;

/// Serves a link that node `from` has opened, until it ends.
///
/// # Errors
/// The link has failed, or one of the two nodes is not a shard's leader.
pub fn serve(context: &Context, from: NodeId, mut link: Link) -> io::Result<()> {
    let mut payload = Vec::new();
    await_view(context, |table| table.leaders.values().any(|it| it.node == from).then_some(()))?;
    match link.receive(&mut payload)? {
        Message::Catalog(cluster, entries) if cluster == context.replica.replication.cluster() => {
            catalog::merge(context, entries)?;
        }
        _ => return Err(io::Error::other("it does not belong to this cluster")),
    }
    link.send(Message::Done)?;
    // The link ends here if it was only for the catalog.
    let Ok(Message::Begin(id, tables)) = link.receive(&mut payload) else { return Ok(()) };
    let migration = await_view(context, |table| {
        let is_from_source = |it: &Migration| table.leaders[&it.source.0].node == from;
        table
            .migration
            .clone()
            .filter(|it| it.id == id && it.target.0 == table.own && is_from_source(it))
    })?;
    if context.last_import.fetch_max(id, SeqCst) >= id {
        return Err(io::Error::other("the migration has already begun"));
    }
    let result = Import::begin(context, &migration, tables).and_then(|it| it.run(&mut link));
    if let Err(error) = &result {
        context.conclude(&migration, &ShardCommand::Abort(id, error.to_string()));
    }
    result
}

fn await_view<T>(context: &Context, find: impl Fn(&SlotTable) -> Option<T>) -> io::Result<T> {
    let (sharding, begun) = (&context.replica.sharding, Instant::now());
    while begun.elapsed() < VIEW_TIMEOUT {
        let seen = sharding.version();
        if let Some(found) = context.table().ok().and_then(|table| find(&table)) {
            return Ok(found);
        }
        sharding.wait(seen, VIEW_POLL);
    }
    Err(io::Error::other("it does not match this node's view of the cluster"))
}

struct Import<'c> {
    context: &'c Context,
    migration: &'c Migration,
    /// The local table for each of the source's.
    tables: [Table; TABLES as usize],
    /// The keyspace's count of flushes at the start.
    flushes: u64,
    pool: Pool,
}

impl<'c> Import<'c> {
    /// Deletes what an earlier owner or attempt has left in the slots.
    fn begin(
        context: &'c Context,
        migration: &'c Migration,
        theirs: [Table; TABLES as usize],
    ) -> io::Result<Import<'c>> {
        let keyspace = &context.replica.keyspace;
        let (flushes, mut tables) = (keyspace.flushes(), [0; TABLES as usize]);
        (0..)
            .zip(theirs)
            .for_each(|(db, table)| tables[usize::from(table)] = keyspace.table_of(db));
        let mut import = Import { context, migration, tables, flushes, pool: Pool::default() };
        let mut left = migration.slots();
        while !left.is_empty() {
            left = import.write(|_, writer, table| {
                log_holdings(keyspace, writer, table);
                Ok(purge_slice(keyspace, writer, left))
            })?;
        }
        Ok(import)
    }

    /// Runs a write, unless the migration is over or its keys may have been flushed.
    fn write<T>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut Writer, &SlotTable) -> io::Result<T>,
    ) -> io::Result<T> {
        let context = self.context;
        context.in_gate(Gate::Write, |writer, table| {
            check_running(table, self.migration)?;
            if context.replica.keyspace.flushes() != self.flushes {
                return Err(io::Error::other("a database of the target was flushed"));
            }
            work(self, writer, table)
        })
    }

    fn run(mut self, link: &mut Link) -> io::Result<()> {
        let (replica, mut payload) = (&self.context.replica, Vec::new());
        link.send(Message::Done)?;
        loop {
            match link.receive(&mut payload)? {
                Message::Effects(effects) => {
                    self.write(|import, writer, table| import.apply(writer, table, effects))?;
                    continue;
                }
                Message::Replicate => {
                    self.await_safe(replica.keyspace.sequencer().last_lsn(), false)?;
                }
                Message::Sync => {
                    replica.sharding.wants_flush.store(true, Relaxed);
                    let synced = self.log_holdings(None).and_then(|lsn| self.await_safe(lsn, true));
                    replica.sharding.wants_flush.store(false, Relaxed);
                    synced?;
                }
                Message::Seal => {
                    let lsn = self.log_holdings(Some(Phase::Sealed))?;
                    self.await_safe(lsn, false)?;
                    link.send(Message::Done)?;
                    return self.await_outcome();
                }
                _ => return Err(io::Error::other("unexpected message")),
            }
            link.send(Message::Done)?;
        }
    }

    /// A source that fails now is not replaced under manual failover, so the wait is bounded.
    fn await_outcome(&self) -> io::Result<()> {
        let Import { context, migration, .. } = *self;
        let limit = (OUTCOME_TIMEOUT, "the source has not committed the migration");
        let is_over = || context.table_of(migration).is_err();
        context.await_within(migration, limit, is_over).or_else(|error| match is_over() {
            true => Ok(()),
            false => Err(error),
        })
    }

    fn apply(&mut self, writer: &mut Writer, table: &SlotTable, effects: &[u8]) -> io::Result<()> {
        let replica = &self.context.replica;
        let (keyspace, limit) = (&replica.keyspace, replica.settings.maxmemory.load(Relaxed));
        writer.hidden = Some(SlotSet::ALL.without(table.owned).bits());
        while limit != 0 && keyspace.used_memory() > limit {
            let policy = replica.settings.eviction_policy();
            if !policy.is_some_and(|it| self.pool.evict_one(keyspace, writer, it, EVICTION_SAMPLES))
            {
                return Err(io::Error::other("the target has reached maxmemory"));
            }
        }
        import_effects(keyspace, writer, &self.tables, &self.migration.groups, effects)
            .map_err(io::Error::other)
    }

    /// Logs the holdings even if they are unchanged, after entering `phase`. Returns that record.
    fn log_holdings(&mut self, phase: Option<Phase>) -> io::Result<Lsn> {
        self.write(|import, writer, _| {
            let replica = &import.context.replica;
            if let Some(phase) = phase {
                replica.sharding.enter(import.migration.id, phase);
            }
            let change =
                holdings_change(Some(import.context.table_of(import.migration)?.holdings()));
            Ok(change_catalog(&replica.keyspace, writer, Namespace::Slots, &[change]).depends_on)
        })
    }

    /// Waits until any next leader has record `lsn`, and has it on disk if `is_synced`.
    fn await_safe(&self, lsn: Lsn, is_synced: bool) -> io::Result<()> {
        let replica = &self.context.replica;
        let is_safe = || {
            if is_synced && replica.log.durable() < lsn {
                replica.log.want_sync();
                return false;
            }
            let (view, rows) = (replica.control_plane.view(), replica.replication.followers());
            let has_record = |node| {
                let row = rows.iter().find(|row| row.node == node);
                row.is_some_and(|row| lsn <= if is_synced { row.flushed } else { row.received })
            };
            let shard = view.as_ref().and_then(|view| view.state.shards.get(&view.shard));
            replica.released() >= lsn && shard.is_some_and(|it| it.survives_failover(has_record))
        };
        let obstacle = "too few of the target's followers are responding; see `trefoil status`";
        self.context.await_within(self.migration, (FOLLOWERS_TIMEOUT, obstacle), is_safe)
    }
}
