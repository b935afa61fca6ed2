//! Keeps users, functions and policies the same in all shards.
//!
//! Entries are last-writer-wins registers, so a leader simply sends all of them after a change. The
//! owner of slot 0 is the hub: it sends to every other shard, and they send only to it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{io, thread};

use trefoil_clock::{Epoch, NodeId, ShardId};
use trefoil_store::catalog::Namespace;
use trefoil_store::record::{Effect, Note};
use trefoil_store::txn::merge_catalog_state;

use crate::context::{Context, Gate};
use crate::link::{Link, Message};
use crate::purge::log_holdings;

const POLL: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Short, because one thread sends to all shards.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Sends the catalog whenever it changes or a shard gets a new leader, until the context is stopped.
pub(crate) fn run(context: &Context) {
    let mut sent: BTreeMap<ShardId, (Epoch, u64)> = BTreeMap::new();
    let mut failed_at: BTreeMap<ShardId, Instant> = BTreeMap::new();
    while !context.is_stopped() {
        thread::sleep(POLL);
        let Ok(table) = context.table() else { continue };
        let catalog = context.replica.keyspace.catalog();
        let hub = table.owner(0);
        let is_target = |shard: ShardId| shard != table.own && [shard, table.own].contains(&hub);
        for (&shard, leader) in table.leaders.iter().filter(|(shard, _)| is_target(**shard)) {
            let version = Namespace::SHARED.iter().map(|it| catalog.version(*it)).sum();
            let Some(state) = leader.epoch.map(|epoch| (epoch, version)) else { continue };
            let has_failed = failed_at.get(&shard).is_some_and(|at| at.elapsed() < RETRY_AFTER);
            if has_failed || sent.get(&shard) == Some(&state) {
                continue;
            }
            match connect(context, leader.node, TIMEOUT) {
                Ok(_) => _ = sent.insert(shard, state),
                Err(error) => {
                    tracing::debug!(
                        "cannot send users and functions to shard {}: {error}",
                        shard.0
                    );
                    failed_at.insert(shard, Instant::now());
                }
            }
        }
    }
}

/// Opens a link to another shard's leader, which begins with the catalog.
pub(crate) fn connect(context: &Context, to: NodeId, timeout: Duration) -> io::Result<Link> {
    let (replica, mut entries) = (&context.replica, Vec::new());
    context.in_gate(Gate::Read, |_, _| {
        replica.keyspace.catalog().encode_some(&Namespace::SHARED, &mut entries);
        Ok(())
    })?;
    let mut link = (context.dial)(to)?;
    link.set_timeout(timeout)?;
    link.call(Message::Catalog(replica.replication.cluster(), &entries))?;
    Ok(link)
}

/// Merges another shard's catalog.
pub(crate) fn merge(context: &Context, mut encoded: &[u8]) -> io::Result<()> {
    let entries = match (!encoded.is_empty()).then(|| Effect::decode(&mut encoded)) {
        None => None,
        Some(Ok(Effect::Note(Note::Catalog { entries })))
            if entries.iter().all(|entry| Namespace::SHARED.contains(&entry.namespace)) =>
        {
            Some(entries)
        }
        Some(_) => return Err(io::Error::other("malformed catalog")),
    };
    let keyspace = &context.replica.keyspace;
    context.in_gate(Gate::Write, |writer, table| {
        entries.into_iter().for_each(|entries| merge_catalog_state(keyspace, writer, entries));
        log_holdings(keyspace, writer, table);
        Ok(())
    })
}
