//! Predicts whether the shards' data fits after a join or a rebalance. It assumes that a shard's data
//! is spread evenly over its slots.

use std::collections::BTreeMap;

use trefoil_clock::{NodeId, ShardId};

use super::Controller;
use crate::memory::{Memory, Shortfall};
use crate::message::JoinRefused;
use crate::sharding::plan;
use crate::state::{ControlState, MEMBERS_MAX};

impl Controller {
    /// Records a member's memory use.
    pub(crate) fn on_memory(&mut self, from: NodeId, memory: Memory) {
        self.memories.insert(from, memory);
    }

    /// Records the limit that applies to a node's next join request.
    pub(crate) fn on_limit(&mut self, from: NodeId, limit: u64) {
        if self.limits.len() >= MEMBERS_MAX {
            self.limits.clear();
        }
        self.limits.insert(from, limit);
    }

    fn leader_memory(&self, state: &ControlState, shard: ShardId) -> Memory {
        let leader = state.shards.get(&shard).and_then(|it| self.memories.get(&it.leader));
        leader.copied().unwrap_or_default()
    }

    /// Refuses a new node that cannot hold its shard. A limit as high as the leader's is always
    /// enough, so that a full shard can replace a lost node.
    pub(super) fn no_room(
        &self,
        state: &ControlState,
        shard: ShardId,
        limit: u64,
    ) -> Option<JoinRefused> {
        let leader = self.leader_memory(state, shard);
        let is_enough = limit >= leader.data || leader.limit.is_some_and(|it| limit >= it);
        (!is_enough).then_some(JoinRefused::NoRoom { needs: leader.data, limit })
    }

    /// A node that the remaining moves would take above its `maxmemory`, if there is one.
    pub(super) fn shortfall(&self, state: &ControlState) -> Option<Shortfall> {
        let data = |shard: ShardId| self.leader_memory(state, shard).data;
        let mut gains: BTreeMap<ShardId, u64> = BTreeMap::new();
        for next in plan(&state.sharding) {
            let owned = state.sharding.owners.iter().filter(|it| **it == next.source).count();
            *gains.entry(next.target).or_default() +=
                data(next.source) / owned as u64 * next.groups.len() as u64;
        }
        gains.into_iter().find_map(|(shard, gain)| {
            let replicas = state.read_replicas_of(shard).map(|member| member.node);
            state.nodes_of(shard).chain(replicas).find_map(|node| {
                let memory = Memory { data: data(shard), ..*self.memories.get(&node)? };
                memory
                    .shortfall(format_args!("node {node} of shard {}", shard.0), memory.data + gain)
            })
        })
    }
}
