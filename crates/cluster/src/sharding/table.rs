//! One node's routing table: the slot map as it knows it, plus its own part in a migration.

use trefoil_clock::defect::{Defect, planted};
use trefoil_clock::{Epoch, NodeId, ShardId, SortedMap};

use crate::state::{Addresses, ControlState, FIRST_SHARD, GROUP_SLOTS, Migration, SlotSet};

/// A leader's progress in the current migration. It is kept in memory only: a restart ends the
/// leader's epoch, and so the migration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The source holds commands on the slots.
    Frozen,
    /// The source holds commands, and no longer counts the slots among its holdings.
    Released,
    /// The target has all data, and holds commands until it knows the outcome.
    Sealed,
}

/// What a node does with a command on a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Its shard runs it.
    Serve,
    /// It waits for the outcome of the migration.
    Hold,
    /// It belongs to this other shard.
    Moved(ShardId),
}

/// The slots for which a shard's data is complete. The leader keeps this in its log, because the
/// slot map can reach a follower earlier or later than the data does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holdings {
    /// The slots.
    pub slots: SlotSet,
    /// The id of the last migration that the data includes.
    pub last_import: u64,
}

impl Holdings {
    /// The holdings of a shard that has not logged any.
    #[must_use]
    pub fn initial(shard: ShardId) -> Holdings {
        let slots = if shard == FIRST_SHARD { SlotSet::ALL } else { SlotSet::NONE };
        Holdings { slots, last_import: 0 }
    }
}

/// The current or most recent leader of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardLeader {
    /// Its id.
    pub node: NodeId,
    /// Its addresses.
    pub addresses: Addresses,
    /// Its epoch, unless that has been revoked.
    pub epoch: Option<Epoch>,
}

/// An immutable routing table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotTable {
    /// This node's shard.
    pub own: ShardId,
    /// The leader of each shard that has nodes.
    pub leaders: SortedMap<ShardId, ShardLeader>,
    /// The slots that this node's shard owns.
    pub owned: SlotSet,
    /// The migration in progress, if this node's shard takes part in it.
    pub migration: Option<Migration>,
    /// The limit on a migration's copy rate; 0 for none.
    pub bytes_per_second: u64,
    /// The slots of any shard that are being restored from a backup, if there are any.
    pub closed: Option<SlotSet>,
    owners: Vec<ShardId>,
    /// The target of the migration in progress, in any shard.
    importer: Option<ShardId>,
    last_import: u64,
    phase: Option<Phase>,
    served: SlotSet,
}

impl SlotTable {
    /// Builds the table of a node in shard `own`, or `None` if the cluster is unsharded. The phase
    /// in `previous` lasts for as long as its migration does.
    #[must_use]
    pub fn new(state: &ControlState, own: ShardId, previous: Option<&Self>) -> Option<SlotTable> {
        let sharding = Some(&state.sharding).filter(|sharding| sharding.is_enabled())?;
        let leaders = state.shards.iter().filter_map(|(&id, shard)| {
            let addresses = state.members.get(&shard.leader)?.addresses.clone();
            Some((
                id,
                ShardLeader { node: shard.leader, addresses, epoch: state.granted_epoch(id) },
            ))
        });
        let migration =
            sharding.migration.clone().filter(|it| it.source.0 == own || it.target.0 == own);
        let phase = previous.filter(|it| it.migration == migration).and_then(|it| it.phase);
        let owned = sharding.slots_of(own);
        let table = SlotTable {
            own,
            leaders: leaders.collect(),
            owned,
            migration,
            bytes_per_second: sharding.bytes_per_second,
            closed: Some(state.lost_shards.closed_slots()).filter(|slots| !slots.is_empty()),
            owners: sharding.owners.clone(),
            importer: sharding.migration.as_ref().map(|it| it.target.0),
            last_import: sharding.shards.get(&own).map_or(0, |record| record.last_import),
            phase: None,
            served: owned,
        };
        let entered = table.migration.as_ref().zip(phase);
        Some(entered.and_then(|(it, phase)| table.enter(it.id, phase)).unwrap_or(table))
    }

    /// The table after entering a phase, or `None` if that migration is over.
    #[must_use]
    pub fn enter(&self, migration: u64, phase: Phase) -> Option<SlotTable> {
        let slots = self.migration.as_ref().filter(|it| it.id == migration)?.slots();
        let served = match (planted(), phase) {
            (Some(Defect::NoFreeze), Phase::Frozen)
            | (Some(Defect::UnfreezeEarly), Phase::Released)
            | (Some(Defect::ServeWhenSealed), Phase::Sealed) => self.owned.with(slots),
            _ => self.owned.without(slots),
        };
        Some(SlotTable { phase: Some(phase), served, ..self.clone() })
    }

    /// Whether [`SlotTable::access`] is [`Access::Serve`].
    #[inline]
    #[must_use]
    pub fn serves(&self, slot: u16) -> bool {
        self.served.has_slot(slot)
    }

    /// The slots whose commands this shard runs.
    #[must_use]
    pub fn served(&self) -> SlotSet {
        self.served
    }

    /// Decides what happens to a command on a slot.
    #[must_use]
    pub fn access(&self, slot: u16) -> Access {
        let is_moving = |it: &Migration| it.groups.contains(&(slot / GROUP_SLOTS));
        if self.serves(slot) {
            Access::Serve
        } else if self.is_holding() && self.migration.as_ref().is_some_and(is_moving) {
            Access::Hold
        } else {
            Access::Moved(self.owner(slot))
        }
    }

    /// The shard that owns a slot.
    #[must_use]
    pub fn owner(&self, slot: u16) -> ShardId {
        self.owners[usize::from(slot / GROUP_SLOTS)]
    }

    /// The shards that own slots or are about to, in ascending order.
    #[must_use]
    pub fn data_shards(&self) -> Vec<ShardId> {
        let mut shards = self.owners.clone();
        shards.extend(self.importer);
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    /// Whether commands on some slots wait for the outcome of a migration.
    #[must_use]
    pub fn is_holding(&self) -> bool {
        self.phase.is_some()
    }

    /// The holdings that this shard's leader has to log.
    #[must_use]
    pub fn holdings(&self) -> Holdings {
        let (slots, last_import) = match self.migration.as_ref().zip(self.phase) {
            Some((it, Phase::Sealed)) => (self.owned.with(it.slots()), it.id),
            Some((_, Phase::Released)) => (self.served, self.last_import),
            Some((_, Phase::Frozen)) | None => (self.owned, self.last_import),
        };
        Holdings { slots, last_import }
    }

    /// The slots that a follower with these holdings in its data may read.
    #[must_use]
    pub fn readable(&self, holdings: Holdings) -> SlotSet {
        if planted() == Some(Defect::ReadWithoutHoldings) {
            return self.owned;
        }
        if holdings.last_import < self.last_import {
            return SlotSet::NONE;
        }
        self.owned.without(SlotSet::ALL.without(holdings.slots))
    }

    /// The slots whose keys this shard's leader deletes: it neither owns nor imports them.
    #[must_use]
    pub fn foreign(&self) -> SlotSet {
        let moving = self.migration.as_ref().map_or(SlotSet::NONE, Migration::slots);
        SlotSet::ALL.without(self.owned).without(moving)
    }
}
