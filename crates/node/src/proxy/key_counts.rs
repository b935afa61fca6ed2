//! Counts a node's keys by shard, so that a proxy can count each key of a cluster once.

use trefoil_clock::SortedMap;
use trefoil_cluster::state::FIRST_SHARD;
use trefoil_store::key::{STRIPES, shard_of_stripe};

use crate::figures::KeyCounts;
use crate::node::Node;

const SLOTS_PER_STRIPE: usize = 16;

/// Counts the keys that this node serves. Keys of shards that are moving here, or have moved away,
/// are left out.
pub(super) fn count_keys(node: &Node) -> SortedMap<u32, KeyCounts> {
    let replica = &node.replica;
    let table = replica.sharding.table();
    let served = replica.topology().has_partitions().then(|| replica.merging.served());
    let shard_of = |stripe: usize| match (&table, served) {
        (Some(table), _) => {
            table.owned.has_slot((stripe * SLOTS_PER_STRIPE) as u16).then_some(table.own)
        }
        (None, Some(served)) => Some(shard_of_stripe(stripe)).filter(|it| served.has(*it)),
        (None, None) => Some(FIRST_SHARD),
    };
    let mut shards: SortedMap<u32, KeyCounts> = SortedMap::new();
    let keyspace = &replica.keyspace;
    let databases: Vec<u8> = (0..keyspace.databases).filter(|db| !keyspace.is_empty(*db)).collect();
    for (stripe, shard) in (0..STRIPES).filter_map(|stripe| Some((stripe, shard_of(stripe)?))) {
        let counts = shards.entry(shard.0).or_default();
        for &db in &databases {
            let ((keys, deadlines), total) =
                (keyspace.stripe_len(db, stripe), counts.entry(db).or_default());
            *total = (total.0 + keys, total.1 + deadlines);
        }
    }
    shards
}
