//! Predicts whether the shards' data fits after a join or a rebalance. It assumes that a shard's
//! data is spread evenly over its slots.

use trefoil_clock::{NodeId, ShardId, SortedMap};

use super::{Controller, ControllerInput, Received};
use crate::memory::{Memory, Shortfall};
use crate::message::JoinRefused;
use crate::sharding::plan;
use crate::state::{ControlState, MEMBERS_MAX};

/// How long a join waits for the leader's next report. A leader that is down sends none.
const REPORT_WAIT_MS: u64 = 2_000;

/// Whether a new node can hold its shard.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Room {
    Enough,
    /// The leader has not reported since the node first asked.
    Unknown,
    Refused(JoinRefused),
}

/// Compares `limit` with the leader's report. A limit as high as the leader's is always enough, so
/// that a full shard can replace a lost node.
fn room(limit: u64, asked_ms: u64, now_ms: u64, report: Option<&Received<Memory>>) -> Room {
    let leader = report.map(|it| it.value).unwrap_or_default();
    let is_current = report.is_some_and(|it| it.at_ms >= asked_ms);
    if leader.limit.is_some_and(|it| limit >= it) {
        Room::Enough
    } else if limit < leader.data {
        Room::Refused(JoinRefused::NoRoom { needs: leader.data, limit })
    } else if is_current || now_ms >= asked_ms + REPORT_WAIT_MS {
        Room::Enough
    } else {
        Room::Unknown
    }
}

impl Controller {
    /// Records a member's memory use.
    pub(crate) fn on_memory(&mut self, from: NodeId, memory: Memory, now_ms: u64) {
        self.memories.insert(from, Received { value: memory, at_ms: now_ms });
    }

    /// Records the limit that applies to a node's next join request.
    pub(crate) fn on_limit(&mut self, from: NodeId, limit: u64) {
        if self.limits.len() >= MEMBERS_MAX {
            self.limits.clear();
        }
        self.limits.insert(from, limit);
    }

    fn leader_report(&self, state: &ControlState, shard: ShardId) -> Option<&Received<Memory>> {
        self.memories.get(&state.shards.get(&shard)?.leader)
    }

    /// Decides whether `node`, whose `maxmemory` is `limit`, can join `shard`.
    pub(super) fn room_for(
        &mut self,
        input: &ControllerInput<'_>,
        node: NodeId,
        shard: ShardId,
        limit: u64,
    ) -> Room {
        let asked_ms = self.awaiting_report.remove(&node).unwrap_or(input.now_ms);
        let room = room(limit, asked_ms, input.now_ms, self.leader_report(input.state, shard));
        if room == Room::Unknown {
            self.awaiting_report.retain(|_, it| input.now_ms < *it + 2 * REPORT_WAIT_MS);
            self.awaiting_report.insert(node, asked_ms);
        }
        room
    }

    /// A node that the remaining moves would take above its `maxmemory`, if there is one.
    pub(super) fn shortfall(&self, state: &ControlState) -> Option<Shortfall> {
        let data = |shard: ShardId| self.leader_report(state, shard).map_or(0, |it| it.value.data);
        let mut gains: SortedMap<ShardId, u64> = SortedMap::new();
        for next in plan(&state.sharding) {
            let owned = state.sharding.owners.iter().filter(|it| **it == next.source).count();
            *gains.entry(next.target).or_default() +=
                data(next.source) / owned as u64 * next.groups.len() as u64;
        }
        gains.into_iter().find_map(|(shard, gain)| {
            let replicas = state.read_replicas_of(shard).map(|member| member.node);
            state.nodes_of(shard).chain(replicas).find_map(|node| {
                let memory = Memory { data: data(shard), ..self.memories.get(&node)?.value };
                memory
                    .shortfall(format_args!("node {node} of shard {}", shard.0), memory.data + gain)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(at_ms: u64, data: u64, limit: Option<u64>) -> Received<Memory> {
        Received { value: Memory { data, limit }, at_ms }
    }

    #[test]
    fn a_join_waits_for_a_report_that_is_newer_than_the_request() {
        assert_eq!(room(4, 100, 100, None), Room::Unknown);
        assert_eq!(room(4, 100, 300, Some(&report(99, 0, None))), Room::Unknown);
        assert_eq!(room(4, 100, 500, Some(&report(400, 4, None))), Room::Enough);
        let refusal = Room::Refused(JoinRefused::NoRoom { needs: 10, limit: 4 });
        assert_eq!(room(4, 100, 500, Some(&report(400, 10, None))), refusal);
    }

    #[test]
    fn a_silent_leader_delays_a_join_only_for_a_time() {
        assert_eq!(room(4, 100, 100 + REPORT_WAIT_MS, None), Room::Enough);
    }

    #[test]
    fn the_leaders_own_limit_is_enough_at_once() {
        assert_eq!(room(4, 100, 100, Some(&report(0, 10, Some(4)))), Room::Enough);
    }
}
