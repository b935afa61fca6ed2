//! Keeps a shard in the cluster until the feed has read its log.

use trefoil_cluster::sharding::SlotTable;

use crate::Replica;
use crate::slots::has_logged_holdings;
use crate::sync::lock;

impl Replica {
    /// Whether removing this shard would take changes away from a slot or a running reader.
    #[must_use]
    pub fn has_unread_changes(&self) -> bool {
        let oldest = self.log.changes_hold.oldest();
        let table = oldest.and_then(|_| self.sharding.table());
        let mut drained_at = lock(&self.drained_at);
        // A follower may know the slot map before it has the record that released the slots.
        let has_slots =
            |it: &SlotTable| !it.owned.is_empty() || !has_logged_holdings(&self.keyspace, it);
        if table.as_deref().is_none_or(|table| has_slots(table) || table.migration.is_some()) {
            *drained_at = None;
            return table.is_some();
        }
        oldest < Some(*drained_at.get_or_insert_with(|| self.keyspace.sequencer().last_lsn()))
    }
}
