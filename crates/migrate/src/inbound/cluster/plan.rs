//! The division of a shard's slots among the source's primaries, and its entries in the catalog.
//!
//! Invariant: `position.N` describes exactly the keys in the slots of primary N of `plan`. One
//! record replaces the plan and all positions.

use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use trefoil_replica::Replica;
use trefoil_replica::export::redis_links::{Coverage, LOADING, POSITION, Position, Slots, Source};
use trefoil_store::catalog::{Change, Namespace};
use trefoil_store::record::LogBatch;
use trefoil_store::txn::{Writer, change_catalog};

use crate::clock::wall_ms;
use crate::context::Context;
use crate::inbound::ingest::{Ingest, may_write};
use crate::topology::{Address, Primary};

const PLAN: &[u8] = b"plan";
/// The value of [`POSITION`] while every link has its data.
const LOADED: &str = "loaded";

/// The slots of this node's shard.
pub(super) struct Ownership {
    pub(super) slots: Slots,
    /// The same as groups, which compare faster. `None` in an unsharded cluster.
    groups: Option<[u64; 16]>,
    /// Slots that another shard has sent are at that shard's positions.
    last_import: u64,
}

impl Ownership {
    pub(super) fn of(replica: &Replica) -> Ownership {
        let table = replica.sharding.table();
        Ownership {
            slots: table.as_ref().map_or_else(Slots::all, |table| table.owned.into()),
            groups: table.as_ref().map(|table| table.owned.bits()),
            last_import: table.map_or(0, |table| table.holdings().last_import),
        }
    }
}

/// The links that a shard's leader runs at one time.
pub(in crate::inbound) struct Plan {
    pub(super) ownership: Ownership,
    pub(super) primaries: Vec<Primary>,
    /// Held while a link saves the data that the source replaces.
    pub(in crate::inbound) archiving: Mutex<()>,
    is_cancelled: AtomicBool,
}

impl Plan {
    pub(super) fn new(ownership: Ownership, primaries: Vec<Primary>) -> Plan {
        Plan { ownership, primaries, archiving: Mutex::new(()), is_cancelled: false.into() }
    }

    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
    }

    pub(in crate::inbound) fn check_current(&self, replica: &Replica) -> io::Result<()> {
        let table = replica.sharding.table();
        let groups = table.as_ref().map(|table| table.owned.bits());
        let last_import = table.map_or(0, |table| table.holdings().last_import);
        let is_same = groups == self.ownership.groups && last_import == self.ownership.last_import;
        if is_same && !self.is_cancelled.load(SeqCst) {
            return Ok(());
        }
        Err(io::Error::other("the slots have changed"))
    }

    /// Stores the plan. A link inherits the position of an earlier link that had all its slots.
    pub(super) fn install(
        &self,
        ingest: &mut Ingest<'_>,
        nodes: &BTreeSet<Address>,
    ) -> io::Result<()> {
        let replica = &ingest.context.replica;
        let stored = StoredPlan {
            since_ms: ingest.source.since_ms,
            last_import: self.ownership.last_import,
            nodes: nodes.clone(),
            slots: self.primaries.iter().map(|primary| primary.slots.clone()).collect(),
        };
        ingest.acquire()?;
        let earlier = StoredPlan::read(replica).unwrap_or_default();
        let is_continued =
            earlier.since_ms == stored.since_ms && earlier.last_import == stored.last_import;
        let mut changes = earlier.removal();
        for (index, slots) in stored.slots.iter().enumerate().filter(|_| is_continued) {
            let heir_of = earlier.slots.iter().position(|had| slots.without(had).is_empty());
            let position = heir_of.and_then(|index| replica.redis_entry(&position_name(index)));
            changes
                .push(Change { name: position_name(index), value: position.map(|it| it.to_vec()) });
        }
        changes.push(Change { name: PLAN.into(), value: Some(stored.encode().into()) });
        ingest.change(&changes)?;
        if replica.has_redis_data() {
            self.update_readability(ingest)?;
        }
        ingest.release();
        Ok(())
    }

    /// Refuses reads unless every link has loaded its keys.
    pub(in crate::inbound) fn update_readability(&self, ingest: &mut Ingest<'_>) -> io::Result<()> {
        ingest.acquire()?;
        let entry = |index| ingest.context.replica.redis_entry(&position_name(index));
        let is_loaded = |index| entry(index).is_some_and(|it| *it != *LOADING.as_bytes());
        let value = if (0..self.primaries.len()).all(is_loaded) { LOADED } else { LOADING };
        ingest.change(&[Change { name: POSITION.into(), value: Some(value.into()) }])
    }
}

pub(super) fn position_name(index: usize) -> Vec<u8> {
    format!("position.{index}").into()
}

/// The nodes that an earlier leader knew, in case the one that REPLICAOF named is gone.
pub(super) fn stored_nodes(replica: &Replica, source: &Source) -> BTreeSet<Address> {
    let stored = StoredPlan::read(replica).filter(|it| it.since_ms == source.since_ms);
    stored.unwrap_or_default().nodes
}

/// Confirms to the other shards that this one no longer follows a cluster, and removes its plan.
/// Returns false if that is still to be done.
pub(in crate::inbound) fn conclude(context: &Context) -> bool {
    let (replica, shard) = (&*context.replica, context.replica.sharding.shard());
    let open = || {
        let is_over = replica.redis_source().is_none_or(|source| !source.is_cluster);
        replica.redis_coverage(shard).filter(|it| it.is_following && is_over)
    };
    if !replica.replication.is_leading() || open().is_none() {
        return true;
    }
    let Ok(_gate) = context.exclusive() else { return false };
    let mut writer = Writer::new(replica.applier_seat(), 1);
    writer.now_ms = wall_ms();
    let is_allowed = replica.replication.is_leading() && may_write(replica, writer.now_ms);
    let Some(last) = open().filter(|_| is_allowed) else { return false };
    let stored = StoredPlan::read(replica).unwrap_or_default();
    let slots = stored.loaded_slots(replica).within(&last.slots);
    let mut changes = stored.removal();
    changes.push(Coverage { is_following: false, slots, ..last }.change(shard));
    if replica.redis_source().is_none() {
        changes.push(Change { name: POSITION.into(), value: None });
    }
    change_catalog(&replica.keyspace, &mut writer, Namespace::RedisSource, &changes);
    replica.log.push(writer.log.take(LogBatch::default()));
    true
}

/// The catalog entry: `SINCE_MS LAST_IMPORT NODE,NODE... SLOTS;SLOTS...`.
#[derive(Default, PartialEq, Eq, Debug)]
struct StoredPlan {
    since_ms: u64,
    last_import: u64,
    nodes: BTreeSet<Address>,
    slots: Vec<Slots>,
}

impl StoredPlan {
    fn read(replica: &Replica) -> Option<StoredPlan> {
        StoredPlan::decode(str::from_utf8(&replica.redis_entry(PLAN)?).ok()?)
    }

    fn decode(text: &str) -> Option<StoredPlan> {
        let [since_ms, last_import, nodes, slots] = text.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some(StoredPlan {
            since_ms: since_ms.parse().ok()?,
            last_import: last_import.parse().ok()?,
            nodes: nodes.split(',').filter_map(Address::parse).collect(),
            slots: slots.split_terminator(';').map(|it| it.parse().ok()).collect::<Option<_>>()?,
        })
    }

    fn encode(&self) -> String {
        let nodes = Vec::from_iter(self.nodes.iter().map(Address::to_string)).join(",");
        let slots = Vec::from_iter(self.slots.iter().map(Slots::to_string)).join(";");
        format!("{} {} {nodes} {slots}", self.since_ms, self.last_import)
    }

    /// The changes that delete the plan and its positions.
    fn removal(&self) -> Vec<Change> {
        let names = (0..self.slots.len()).map(position_name).chain([PLAN.into()]);
        names.map(|name| Change { name, value: None }).collect()
    }

    /// The slots whose data equals their primary's at some position.
    fn loaded_slots(&self, replica: &Replica) -> Slots {
        let position = |index| Position::decode(&replica.redis_entry(&position_name(index))?);
        let loaded = self.slots.iter().enumerate().filter(|&(index, _)| position(index).is_some());
        loaded.fold(Slots::default(), |all, (_, slots)| all.with(slots))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_plan_keeps_its_bytes() {
        for (text, links) in [("17 2 ::1:7001,db:7000 0-5460,9000;5461-8191", 2), ("17 0 db:1 ", 0)]
        {
            let plan = StoredPlan::decode(text).expect("a plan");
            assert_eq!((plan.slots.len(), plan.encode()), (links, text.into()));
        }
        assert_eq!(StoredPlan::decode("17 0 db:1 0-16384"), None);
    }
}
