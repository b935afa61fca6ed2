//! Keeps a shard in the cluster until the feed has read its log.

use crate::Replica;
use crate::slots::has_logged_holdings;
use crate::sync::lock;

impl Replica {
    /// Whether removing this shard would take changes away from a slot or a running reader.
    #[must_use]
    pub fn has_unread_changes(&self) -> bool {
        let Some(table) = self.sharding.table() else { return false };
        // The log learns of a new slot only periodically, and a small shard drains sooner.
        let slots = self.slot_positions().into_iter();
        let oldest = slots.chain(self.log.changes_hold.oldest_reader()).min();
        let mut drained_at = lock(&self.drained_at);
        // A follower may know the slot map before it has the record that released the slots.
        let has_slots = || !table.owned.is_empty() || !has_logged_holdings(&self.keyspace, &table);
        if oldest.is_none() || has_slots() || table.migration.is_some() {
            *drained_at = None;
            return oldest.is_some();
        }
        oldest < Some(*drained_at.get_or_insert_with(|| self.keyspace.sequencer().last_lsn()))
    }
}
