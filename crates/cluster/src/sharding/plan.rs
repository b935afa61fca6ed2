//! Plans a rebalance: the fewest moves that give each remaining shard an equal share of the slots.
//!
//! The plan is derived from the slot map alone, so a new Raft leader continues it without any
//! handover.

use std::cmp::Reverse;
use std::ops::Range;

use trefoil_clock::{ShardId, SortedMap};

use crate::state::{ControlState, GROUPS, Migration, ShardCommand, Sharding};

/// The most groups in one migration. This bounds the work that an abort loses.
const MIGRATION_GROUPS_MAX: u16 = 128;

/// Slots that have to change their owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    /// The slot groups.
    pub groups: Range<u16>,
    /// Their owner.
    pub source: ShardId,
    /// Their next owner.
    pub target: ShardId,
}

/// The remaining moves, in slot order. They include the migration in progress.
#[must_use]
pub fn plan(sharding: &Sharding) -> Vec<Move> {
    let mut owned: SortedMap<ShardId, usize> = SortedMap::new();
    sharding.owners.iter().for_each(|owner| *owned.entry(*owner).or_default() += 1);
    let held = |shard: &ShardId| owned.get(shard).copied().unwrap_or(0);
    let mut staying: Vec<ShardId> =
        sharding.shards.iter().filter(|(_, it)| !it.is_draining).map(|(id, _)| *id).collect();
    // The remainder goes to the shards that have the most already.
    staying.sort_by_key(|shard| (Reverse(held(shard)), *shard));
    let share = |nth: usize| (usize::from(GROUPS) + staying.len() - 1 - nth) / staying.len();
    let mut quotas: SortedMap<ShardId, usize> =
        staying.iter().enumerate().map(|(nth, shard)| (*shard, share(nth))).collect();
    let vacancies = quotas
        .iter()
        .flat_map(|(shard, quota)| std::iter::repeat_n(*shard, quota.saturating_sub(held(shard))));
    let mut vacancies = vacancies.collect::<Vec<ShardId>>().into_iter();
    let mut moves: Vec<Move> = Vec::new();
    for (group, &source) in (0..).zip(&sharding.owners) {
        if let Some(quota) = quotas.get_mut(&source).filter(|quota| **quota > 0) {
            *quota -= 1;
            continue;
        }
        let Some(target) = vacancies.next() else { break };
        match moves.last_mut() {
            Some(last)
                if (last.groups.end, last.source, last.target) == (group, source, target) =>
            {
                last.groups.end += 1;
            }
            _ => moves.push(Move { groups: group..group + 1, source, target }),
        }
    }
    moves
}

/// Why a move cannot begin now, if it cannot.
#[must_use]
pub fn waiting_for(state: &ControlState, next: &Move) -> Option<String> {
    let size = usize::from(state.sharding.shard_size);
    let ready = state.shards.get(&next.target).map_or(0, |shard| shard.electable.len());
    if !state.is_complete(next.target) {
        return Some(format!("shard {} has {ready} of {size} nodes", next.target.0));
    }
    let target = state.shards.get(&next.target);
    if target.is_some_and(|shard| shard.acks.needed(ready.saturating_sub(1)).is_none()) {
        return Some(format!("shard {} has too few followers for acks", next.target.0));
    }
    if let Some(obstacle) = state.obstacle_to_slots(next.target) {
        return Some(obstacle);
    }
    if state.lost_shards.closed.keys().any(|lost| state.heir_of(*lost) == Some(next.source)) {
        return Some(format!("shard {} is being restored", next.source.0));
    }
    let unled =
        [next.source, next.target].into_iter().find(|it| state.granted_epoch(*it).is_none());
    unled.map(|shard| format!("shard {} has no leader", shard.0))
}

/// The command that advances the rebalance in progress, if it can advance now.
#[must_use]
pub fn next_step(state: &ControlState) -> Option<ShardCommand> {
    let sharding = &state.sharding;
    if sharding.rebalance.is_none() || sharding.migration.is_some() {
        return None;
    }
    let mut draining = sharding.shards.iter().filter(|(_, record)| record.is_draining);
    if let Some((shard, _)) = draining.find(|(shard, _)| sharding.is_drained(**shard)) {
        return Some(ShardCommand::Remove(*shard));
    }
    let moves = plan(sharding);
    if moves.is_empty() {
        return Some(ShardCommand::FinishRebalance(sharding.version));
    }
    let Move { groups, source, target } =
        moves.into_iter().find(|next| waiting_for(state, next).is_none())?;
    Some(ShardCommand::Begin(Migration {
        id: sharding.version + 1,
        groups: groups.start..groups.end.min(groups.start + MIGRATION_GROUPS_MAX),
        source: (source, state.granted_epoch(source)?),
        target: (target, state.granted_epoch(target)?),
    }))
}
