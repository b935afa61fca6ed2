//! Chooses the node that appends a slot's events to its stream.

use trefoil_clock::RegionId;
use trefoil_replica::feed::change_slots::Slot;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;

use crate::node::Node;

/// Whether the slot has a stream and, as far as this node knows, this node should append to it.
#[must_use]
pub fn is_responsible(node: &Node, slot: &Slot) -> bool {
    let takes_writes = node.replica.replication.is_leading() && !node.replica.is_importing();
    let Some(target) = slot.into.as_ref().filter(|_| takes_writes) else { return false };
    let hash_slot = slot_of(&target.key);
    let topology = node.topology();
    if !topology.merges() {
        return node
            .replica
            .sharding
            .table()
            .is_none_or(|table| table.owner(hash_slot) == table.own);
    }
    let merging = &node.replica.merging;
    let (map, has_quorums) = (merging.map(), topology.is_leaderless());
    let is_up = |member| match member == map.own() {
        true => node.replica.vitals.drain().is_none(),
        false => merging.link(member).is_up && !merging.is_stalled_peer(member),
    };
    // Regions cannot fence each other, so an unreachable region keeps its slots.
    let is_candidate = |&member: &RegionId| {
        !map.is_gone(member)
            && (!has_quorums || is_up(member))
            && (!topology.has_partitions()
                || merging.served_by(member).has(shard_of_slot(hash_slot)))
    };
    // Moving a cursor to another replica's log would replace some events with whole values.
    let preferred = slot.cursor.sole_log().filter(|_| has_quorums).unwrap_or(target.member);
    std::iter::once(RegionId(preferred)).chain(map.all()).find(is_candidate) == Some(map.own())
}
