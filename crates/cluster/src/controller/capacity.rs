//! Predicts whether the shards' data fits after a rebalance. It assumes that a shard's data is spread
//! evenly over its slots.

use std::collections::BTreeMap;

use trefoil_clock::{NodeId, ShardId};

use super::Controller;
use crate::memory::{Memory, Shortfall};
use crate::sharding::plan;
use crate::state::ControlState;

impl Controller {
    /// Records a member's memory use.
    pub(crate) fn on_memory(&mut self, from: NodeId, memory: Memory) {
        self.memories.insert(from, memory);
    }

    /// A node that the remaining moves would take above its `maxmemory`, if there is one.
    pub(super) fn shortfall(&self, state: &ControlState) -> Option<Shortfall> {
        let data = |shard: ShardId| {
            let leader = state.shards.get(&shard).and_then(|it| self.memories.get(&it.leader));
            leader.map_or(0, |memory| memory.data)
        };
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
