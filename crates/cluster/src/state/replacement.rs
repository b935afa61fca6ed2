//! Gives up a shard whose nodes are all lost, and passes its slots to another one without their
//! keys.
//!
//! The heir has its own log and archive, so nothing of the lost history is continued or reused.

use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, NodeId, ShardId, SortedMap, SortedSet};

use super::{ControlState, Granted, ShardRefusal, SlotSet};

/// What remains of the shards that were given up.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LostShards {
    /// Their nodes, which are stopped if they ever return.
    pub fenced: SortedSet<NodeId>,
    /// For each lost shard whose keys are being restored: its slots, which accept only RESTORE and
    /// UNLINK. The heir may still have old copies of their keys, which must be deleted first.
    pub closed: SortedMap<ShardId, SlotSet>,
}

impl LostShards {
    /// All slots that are being restored.
    #[must_use]
    pub fn closed_slots(&self) -> SlotSet {
        self.closed.values().fold(SlotSet::NONE, |all, slots| all.with(*slots))
    }
}

impl ControlState {
    /// The proposer has waited out the lease of `epoch`.
    pub(super) fn replace_shard(
        &mut self,
        lost: ShardId,
        epoch: Epoch,
        heir: ShardId,
    ) -> Result<(), ShardRefusal> {
        let shard = self.shards.get(&lost).ok_or(ShardRefusal::Unknown(lost.0))?;
        if (shard.epoch, shard.granted) != (epoch, Granted::Revoked) {
            return Err(ShardRefusal::Outdated);
        }
        let is_staying = self.sharding.shards.get(&heir).is_some_and(|it| !it.is_draining);
        if !is_staying
            || self.obstacle_to_slots(heir).is_some()
            || self.granted_epoch(heir).is_none()
            || !self.is_complete(heir)
        {
            return Err(ShardRefusal::NoHeir(heir.0));
        }
        if self.sharding.owners.contains(&lost) {
            self.lost_shards.closed.insert(lost, self.sharding.slots_of(lost));
        }
        self.sharding.owners.iter_mut().filter(|it| **it == lost).for_each(|it| *it = heir);
        let nodes = self.retire(lost);
        self.lost_shards.fenced.extend(nodes);
        Ok(())
    }

    /// Opens the restored slots, unless a failover since `epoch` may have lost restored keys.
    pub(super) fn open_slots(&mut self, lost: ShardId, epoch: Epoch) -> Result<(), ShardRefusal> {
        if self.heir_of(lost).is_some_and(|heir| self.granted_epoch(heir) != Some(epoch)) {
            return Err(ShardRefusal::Outdated);
        }
        self.lost_shards.closed.remove(&lost);
        Ok(())
    }

    /// The owner of a lost shard's slots, while they are closed.
    #[must_use]
    pub fn heir_of(&self, lost: ShardId) -> Option<ShardId> {
        let group = self.lost_shards.closed.get(&lost)?.groups().next()?;
        self.sharding.owners.get(usize::from(group)).copied()
    }
}
