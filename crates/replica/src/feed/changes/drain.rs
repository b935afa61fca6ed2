//! Delays planned changes of membership until the feed has read the logs that they take away.

use trefoil_clock::{RegionId, ShardId, Shards};
use trefoil_cluster::sharding::SlotTable;
use trefoil_cluster::state::{Drain, GROUP_SLOTS};

use super::feed::is_partition;
use crate::Replica;
use crate::feed::change_slots::{Cursor, Part, Slot};
use crate::single_leader::slots::has_logged_holdings;
use crate::sync::lock;

impl Replica {
    /// Whether removing a drained shard would take changes away from a slot or a running reader.
    ///
    /// The shards that stay report this too, because the leaving one may not
    /// know a slot yet.
    #[must_use]
    pub fn has_unread_changes(&self) -> bool {
        let Some(table) = self.sharding.table() else { return false };
        // The log learns of a new slot only periodically, and a small shard drains sooner.
        let slots = self.change_slots();
        let slots =
            slots.iter().filter(|it| !self.has_lost(it)).map(|it| self.need(&it.cursor).after);
        let oldest = slots.chain(self.log.changes_hold.oldest_reader()).min();
        // A follower may know the slot map before it has the record that released the slots.
        let has_slots = || !table.owned.is_empty() || !has_logged_holdings(&self.keyspace, &table);
        if oldest.is_some() && !has_slots() && table.migration.is_none() {
            let last = self.keyspace.sequencer().last_lsn();
            return oldest < Some(*lock(&self.drained_at).get_or_insert(last));
        }
        *lock(&self.drained_at) = None;
        if !table.owned.is_empty() && table.migration.is_none() {
            return self.replication.is_leading() && self.delaying_slot().is_some();
        }
        oldest.is_some()
    }

    /// The name of a slot that has to advance before a shard or this member can leave.
    #[must_use]
    pub fn delaying_slot(&self) -> Option<String> {
        // A static list has no state for a leaving member, so a drain for removal stands for it.
        if self.topology().merges() && !self.members().is_live() {
            let is_leaving =
                self.vitals.drain() == Some(Drain::Removal) && self.replication.is_leading();
            let (last, mut at) = (self.keyspace.sequencer().last_lsn(), lock(&self.drained_at));
            *at = at.or(Some(last)).filter(|_| is_leaving);
        }
        let slots = self.change_slots();
        let slot = slots.iter().find(|slot| self.delays_membership(slot) && !self.has_lost(slot));
        slot.map(|slot| slot.name.clone())
    }

    pub(crate) fn delays_membership(&self, slot: &Slot) -> bool {
        let (cursor, drained_at) = (&slot.cursor, *lock(&self.drained_at));
        let is_unread = |part: &Part| match part.log == self.log_id() {
            true => Some(part.position.lsn) < drained_at,
            // This may be the last member whose log reaches back to a removed one's.
            false => {
                drained_at.is_some()
                    && self.topology().merges()
                    && self.members().is_gone(RegionId(part.log))
            }
        };
        cursor.parts.iter().any(|part| is_unread(part) || !self.moved_shards(part).is_empty())
            || self.sharding.table().is_some_and(|table| !has_passed_migrations(cursor, &table))
    }

    /// Whether a slot has yet to read the previous move of a leaderless shard. It will then need a
    /// replica that had the shard at that time, such as this one.
    pub(crate) fn is_needed_after_move(&self, shard: ShardId) -> bool {
        let is_waiting =
            |part: &Part| part.log != self.log_id() && self.moved_shards(part).has(shard);
        self.change_slots()
            .iter()
            .any(|slot| slot.cursor.parts.iter().any(is_waiting) && !self.has_lost(slot))
    }

    /// The leaderless shards that a part reads from a member that has given them up.
    fn moved_shards(&self, part: &Part) -> Shards {
        let (map, member) = (self.members(), RegionId(part.log));
        if !self.topology().has_partitions() {
            Shards::NONE
        } else if map.is_gone(member) {
            part.shards()
        } else {
            part.shards().without(self.merging.served_by(member)).without(map.shards_of(member))
        }
    }
}

/// Whether a cursor reads each hash slot from its present owner, and from no other shard.
fn has_passed_migrations(cursor: &Cursor, table: &SlotTable) -> bool {
    let is_current = |part: &Part| {
        part.awaits.is_none()
            && part.slots.groups().all(|it| table.owner(it * GROUP_SLOTS).0 == part.log)
    };
    is_partition(&cursor.parts) && cursor.parts.iter().all(is_current)
}
