//! Counts the requests that each kind of node has served, so that a sweep can require all kinds.

use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::slot_of;

use super::plan::Plan;
use super::workload::Request;
use crate::invariants::{LOCK, key_name};
use crate::world::{Host, World};

/// Notes how the node that has just answered a request relates to its key.
pub(super) fn note_entry_point(
    world: &mut World,
    plan: &Plan,
    host: Host,
    request: &Request,
    has_quorums: bool,
) {
    let (key, with_quorums) = match request {
        Request::Append { keys, .. } => (key_name(keys[0]), "quorum writes through followers"),
        Request::Read(key) => (key_name(*key), "quorum reads through followers"),
        Request::Lock(_) => (LOCK.to_owned(), "locks through followers"),
        _ => return,
    };
    let Some(Some(node)) = world.machines.get(host).map(|machine| machine.node()) else { return };
    let slot = slot_of(key.as_bytes());
    let is_in_other_shard = node.replica.control_plane.view().is_some_and(|view| {
        view.state.sharding.is_enabled() && !view.state.sharding.slots_of(view.shard).has_slot(slot)
    });
    let is_no_replica =
        node.topology().has_partitions() && !node.replica.merging.served().has(shard_of_slot(slot));
    let name = match node.replica.replication.is_leading() {
        _ if node.topology().is_proxy() => return,
        _ if is_in_other_shard => "requests through other shards",
        _ if is_no_replica => "requests through nodes that are not replicas",
        true => "requests to leaders",
        false if plan.is_read_replica(host) => "requests through read replicas",
        false if has_quorums => with_quorums,
        false => "requests through followers",
    };
    world.coverage.note(name);
}
