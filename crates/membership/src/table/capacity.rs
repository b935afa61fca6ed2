//! Predicts whether the members' data fits after a change. It assumes that a member's data is
//! spread evenly over its shards.

use trefoil_clock::{NodeId, SortedMap};
use trefoil_cluster::memory::{Memory, Shortfall};

use super::{ReplicaId, State, Table};

impl Table {
    /// The replicas of each shard once all moves are complete. Without a placement there is one
    /// shard.
    fn final_replicas(&self) -> Vec<Vec<ReplicaId>> {
        let Some(mut placement) = self.placement.clone() else {
            return vec![
                self.live().filter(|(_, it)| it.state <= State::Active).map(|(id, _)| id).collect(),
            ];
        };
        while placement.step(&self.members) {}
        placement.replicas
    }

    /// A node that would exceed its `maxmemory` once the change that leads to `next` is complete.
    pub(crate) fn shortfall(
        &self,
        next: &Table,
        memories: &SortedMap<NodeId, Memory>,
    ) -> Option<Shortfall> {
        memories.values().find(|memory| memory.limit.is_some())?;
        let before =
            self.placement.as_ref().map_or_else(|| self.final_replicas(), |it| it.replicas.clone());
        let per_shard = |id: &ReplicaId| {
            let nodes = self.members[usize::from(*id)].nodes.keys();
            let data = nodes.filter_map(|node| memories.get(node)).map(|it| it.data).max()?;
            data.checked_div(before.iter().filter(|replicas| replicas.contains(id)).count() as u64)
        };
        let usual = mean(self.live().filter_map(|(id, _)| per_shard(&id)))?;
        let survives = |id: &ReplicaId| next.members[usize::from(*id)].state != State::Removed;
        // A shard that has lost all its replicas starts empty.
        let size = |replicas: &[ReplicaId]| match replicas.iter().any(survives) {
            true => mean(replicas.iter().filter_map(per_shard)).unwrap_or(usual),
            false => 0,
        };
        let after = next.final_replicas();
        next.live().find_map(|(id, member)| {
            let moved = |from: &[Vec<ReplicaId>], to: &[Vec<ReplicaId>]| -> u64 {
                let shards =
                    (0..from.len()).filter(|at| to[*at].contains(&id) && !from[*at].contains(&id));
                shards.map(|at| size(&before[at])).sum()
            };
            let (gained, lost) = (moved(&before, &after), moved(&after, &before));
            let mut own = member.nodes.keys().filter_map(|node| memories.get(node));
            own.find_map(|it| it.shortfall(&member.name, (it.data + gained).saturating_sub(lost)))
        })
    }
}

fn mean(sizes: impl Iterator<Item = u64>) -> Option<u64> {
    let (count, sum) = sizes.fold((0, 0), |(count, sum), size| (count + 1, sum + size));
    u64::checked_div(sum, count)
}
