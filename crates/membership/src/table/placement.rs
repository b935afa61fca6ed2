//! Assigns shards to the members of a leaderless cluster.
//!
//! The goal is `n` replicas of each shard, in as many zones as possible, with equal loads where the
//! zones allow it. The assignment is stored rather than computed from the member list, so it stays
//! balanced however many members have come and gone.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use trefoil_clock::SHARDS;

use super::{Member, ReplicaId, State};

/// The highest replication factor.
pub(super) const N_MAX: u8 = 8;

/// The replicas of every shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Placement {
    /// The replication factor that the operator wants.
    pub n: u8,
    /// The replication factor that quorums are computed from. It falls before replicas are dropped
    /// and rises after they are added; each replica beyond it makes quorums one larger.
    pub quorum_n: u8,
    /// For each shard, the members that should store it; never empty.
    pub replicas: Vec<Vec<ReplicaId>>,
    /// The replicas at the end of the last complete round, without the members removed since.
    pub(crate) previous: Vec<Vec<ReplicaId>>,
}

impl Placement {
    pub(super) fn on_founder(n: u8) -> Placement {
        let replicas = vec![vec![0]; SHARDS as usize];
        Placement { n, quorum_n: 1, previous: replicas.clone(), replicas }
    }

    /// The number of shards assigned to a member.
    #[must_use]
    pub fn load(&self, id: ReplicaId) -> usize {
        self.replicas.iter().filter(|replicas| replicas.contains(&id)).count()
    }

    /// Adds, drops or moves at most one replica of each shard. Returns whether anything changed.
    pub(super) fn step(&mut self, members: &[Member]) -> bool {
        let before = self.clone();
        let wanted = eligible(members).count().min(self.n.into());
        let fewest = self.replicas.iter().map(Vec::len).min().unwrap_or(wanted);
        self.quorum_n = match usize::from(self.quorum_n) {
            current if current > wanted => self.quorum_n - 1,
            current => fewest.clamp(current, wanted) as u8,
        };
        for shard in 0..self.replicas.len() {
            self.repair(shard, wanted, members);
        }
        while let Some((shard, from, to)) = self.best_move(&before, members) {
            self.replicas[shard].retain(|id| *id != from);
            self.replicas[shard].insert(0, to);
        }
        debug_assert!(self.is_one_step_from(&before), "a round moves one replica of a shard");
        *self != before
    }

    /// Whether each shard has gained at most one replica and lost at most one.
    fn is_one_step_from(&self, before: &Placement) -> bool {
        let added = |from: &[ReplicaId], to: &[ReplicaId]| {
            to.iter().filter(|id| !from.contains(id)).count()
        };
        let mut shards = before.replicas.iter().zip(&self.replicas);
        shards.all(|(old, new)| added(old, new) <= 1 && added(new, old) <= 1)
    }

    /// Brings a shard one replica closer to `wanted` replicas on members that are staying.
    fn repair(&mut self, shard: usize, wanted: usize, members: &[Member]) {
        let replicas = &self.replicas[shard];
        let is_leaving = |id: &ReplicaId| members[usize::from(*id)].state == State::Leaving;
        let expendable =
            |id: &ReplicaId| (is_leaving(id), in_zone(*id, replicas, members), self.load(*id));
        let dropped = replicas.iter().copied().max_by_key(expendable).filter(|id| {
            replicas.len() > wanted.max(self.quorum_n.into())
                || (replicas.len() == wanted && is_leaving(id))
        });
        self.replicas[shard].retain(|id| Some(*id) != dropped);
        if self.replicas[shard].len() < wanted {
            self.add_replica(shard, members);
        }
        assert!(!self.replicas[shard].is_empty(), "a shard keeps at least one replica");
    }

    fn add_replica(&mut self, shard: usize, members: &[Member]) {
        let replicas = &self.replicas[shard];
        let candidates = eligible(members).filter(|id| !replicas.contains(id));
        let best = candidates.min_by_key(|id| (in_zone(*id, replicas, members), self.load(*id)));
        self.replicas[shard].extend(best);
    }

    /// The move that most improves the spread over zones, and then the balance, among the shards
    /// that have not changed since `before`.
    fn best_move(
        &self,
        before: &Placement,
        members: &[Member],
    ) -> Option<(usize, ReplicaId, ReplicaId)> {
        let loads: Vec<_> = eligible(members).map(|id| (id, self.load(id).cast_signed())).collect();
        let mut moves = Vec::new();
        for (shard, replicas) in self.replicas.iter().enumerate() {
            if *replicas != before.replicas[shard] || replicas.len() != usize::from(self.quorum_n) {
                continue;
            }
            for &(from, from_load) in loads.iter().filter(|(id, _)| replicas.contains(id)) {
                let rest: Vec<_> = replicas.iter().copied().filter(|id| *id != from).collect();
                let crowding = |id| in_zone(id, &rest, members).cast_signed();
                for &(to, to_load) in loads.iter().filter(|(id, _)| !replicas.contains(id)) {
                    let gain = (crowding(from) - crowding(to), from_load - to_load - 1);
                    moves.extend((gain > (0, 0)).then_some((Reverse(gain), (shard, from, to))));
                }
            }
        }
        moves.into_iter().min().map(|(_, best)| best)
    }

    /// Drops a removed member. A replica that was being moved away stays instead. New replicas wait
    /// for the next round, because the interrupted one may already be adding one.
    pub(super) fn forget(&mut self, removed: ReplicaId, members: &[Member]) {
        for shard in 0..self.replicas.len() {
            let (replicas, previous) = (&mut self.replicas[shard], &mut self.previous[shard]);
            previous.retain(|id| *id != removed);
            if replicas.contains(&removed) {
                replicas.retain(|id| *id != removed);
                let displaced = previous.iter().find(|id| !replicas.contains(id));
                replicas.extend(displaced);
            }
            if replicas.is_empty() {
                self.add_replica(shard, members);
            }
        }
    }
}

/// The members that may be given shards.
fn eligible(members: &[Member]) -> impl Iterator<Item = ReplicaId> {
    (0..=ReplicaId::MAX).zip(members).filter(|(_, it)| it.state <= State::Active).map(|(id, _)| id)
}

/// The number of other `replicas` in a member's zone. A member without a zone shares it with none.
fn in_zone(id: ReplicaId, replicas: &[ReplicaId], members: &[Member]) -> usize {
    let zone = |id: ReplicaId| members[usize::from(id)].name.split_once('/').map(|(zone, _)| zone);
    let Some(own) = zone(id) else { return 0 };
    replicas.iter().filter(|other| **other != id && zone(**other) == Some(own)).count()
}
