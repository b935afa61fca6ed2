//! The shards that cluster clients see in a leaderless cluster with partitions.
//!
//! As in Redis Cluster, each node is in exactly one shard and has one role.

use trefoil_clock::{Lsn, RegionId};
use trefoil_cluster::state::{GROUP_SLOTS, SlotSet};
use trefoil_node::session::PartitionMap;
use trefoil_node::worker::NodeCall;
use trefoil_replica::merging::state::Merging;
use trefoil_store::key::shard_of_slot;

use crate::topology::{Instance, Topology, member_zone};

/// The shards of the members that this node has been connected to. `None` if the client sees no
/// other members.
pub(crate) fn shards(call: &NodeCall<'_>) -> Option<Vec<Topology>> {
    let node = &call.worker.node;
    let (map, merging) = (call.session.partition_map(node)?, &node.replica.merging);
    let own = Topology::of(node, call.session.record.local);
    let instance = |member| match member == merging.map().own() {
        true => own.instance(own.own).cloned(),
        false => peer_instance(merging, member),
    };
    let shard = |master: &Instance, slots, instances| Topology {
        leader: Some(master.node),
        slots,
        instances,
        ..own.clone()
    };
    let shard_of_member = |member| {
        let partitions = merging.listed_partitions(member);
        let is_listed = |group: &u16| partitions.has(shard_of_slot(group * GROUP_SLOTS));
        let slots = SlotSet::ALL.groups().filter(is_listed).collect();
        instance(member).map(|master| shard(&master, slots, vec![master.clone()]))
    };
    let members = merging.map().all().filter(|member| !merging.map().is_gone(*member));
    Some(match map {
        PartitionMap::ShardPerNode => members.filter_map(shard_of_member).collect(),
        PartitionMap::OneShard => {
            let master = instance(merging.listed_master())?;
            vec![shard(&master, SlotSet::ALL, members.filter_map(instance).collect())]
        }
    })
}

fn peer_instance(merging: &Merging, member: RegionId) -> Option<Instance> {
    let endpoint = merging.endpoint(member)?;
    Some(Instance {
        node: endpoint.node,
        host: endpoint.host.clone(),
        port: endpoint.port,
        peer_port: merging.map().nodes(member).first().map_or(0, |(_, port)| *port),
        is_down: !merging.link(member).is_up,
        silent_ms: 0,
        offset: Lsn::ZERO,
        priority: trefoil_cluster::state::PRIORITY,
        zone: member_zone(merging, member),
    })
}
