//! The slot ranges of a leaderless cluster with `n`, as reported to cluster clients.

use std::ops::RangeInclusive;

use trefoil_clock::{Lsn, NodeId, RegionId};
use trefoil_node::worker::NodeCall;
use trefoil_replica::merging::state::Merging;
use trefoil_store::key::shard_of_slot;
use trefoil_store::slot::SLOTS;

use crate::topology::{Instance, Topology, member_zone};

/// One shard's slots and replicas.
pub(crate) struct SlotRange {
    pub(crate) slots: RangeInclusive<u16>,
    /// Never empty. Clients should use the first, which is reachable if any is.
    pub(crate) replicas: Vec<Instance>,
}

/// The members that this node has been connected to, and their shards.
pub(crate) struct SlotLayout {
    pub(crate) instances: Vec<Instance>,
    pub(crate) ranges: Vec<SlotRange>,
}

impl SlotLayout {
    /// `None` if the data is not sharded. Also for a TLS client, because the other members' TLS
    /// ports may be unknown; this node then claims all slots and forwards.
    pub(crate) fn of(call: &NodeCall<'_>) -> Option<SlotLayout> {
        let node = &call.worker.node;
        let merging = &node.replica.merging;
        if !node.topology().has_partitions()
            || node.replica.is_tls_client(call.session.record.local)
            || !node.replica.replication.is_leading()
        {
            return None;
        }
        let topology = Topology::of(node, call.session.record.local);
        let own = topology.instance(topology.own)?;
        let instance = |member| match member == merging.map().own() {
            true => Some(own.clone()),
            false => peer_instance(merging, member),
        };
        let range = |slots: &[u16]| {
            let mut replicas: Vec<Instance> =
                merging.serving_order(shard_of_slot(slots[0])).filter_map(instance).collect();
            replicas.sort_by_key(|instance| instance.is_down);
            if replicas.is_empty() {
                // Clients refuse a map with gaps, so this node answers for the shard.
                replicas.push(own.clone());
            }
            SlotRange { slots: slots[0]..=slots[slots.len() - 1], replicas }
        };
        let slots: Vec<u16> = (0..SLOTS).collect();
        let ranges =
            slots.chunk_by(|a, b| shard_of_slot(*a) == shard_of_slot(*b)).map(range).collect();
        let members = merging.map().all().filter(|member| !merging.map().is_gone(*member));
        Some(SlotLayout { instances: members.filter_map(instance).collect(), ranges })
    }

    /// The ranges for which clients should use `node`.
    pub(crate) fn slots_of(&self, node: NodeId) -> impl Iterator<Item = &RangeInclusive<u16>> {
        self.ranges
            .iter()
            .filter(move |range| range.replicas[0].node == node)
            .map(|range| &range.slots)
    }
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
