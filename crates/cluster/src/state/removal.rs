//! Checks the removal of a member against the policies.

use trefoil_clock::NodeId;
use trefoil_replication::single_leader::{Acks, Shortage};

use super::{ControlState, DEFAULT_KEYSPACE, MemberKind, PolicyOrigin};

impl ControlState {
    /// The policy that the shard of `node` could not meet without it and the `leaving` nodes.
    /// Members that are down count, because they may return.
    #[must_use]
    pub fn shortage_without(&self, node: NodeId, leaving: &[NodeId]) -> Option<Shortage> {
        let (shard, is_sharded) = (self.shard_of(node), self.sharding.is_enabled());
        let has_slots = !is_sharded || self.sharding.owners.contains(&shard);
        if self.members.get(&node)?.kind != MemberKind::Data || !has_slots {
            return None;
        }
        let stays = |it: &NodeId| {
            *it != node && !leaving.contains(it) && !self.names.superseded.contains(it)
        };
        let rest = self.nodes_of(shard).filter(stays).filter_map(|it| self.location(it));
        let rest = Vec::from_iter(rest.map(|at| (at.region.as_str(), at.zone.as_str())));
        let policy = self.keyspaces.get(DEFAULT_KEYSPACE)?;
        // A default policy adapts to the remaining nodes.
        let adapts = policy.origin != PolicyOrigin::Chosen;
        let acks = if adapts { Acks::Async } else { policy.acks.acks };
        Shortage::of(acks, &self.placement.leader_zones, &rest)
    }
}
