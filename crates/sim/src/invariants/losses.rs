//! Which failovers have lost a write. Other checkers excuse a missing write only if it is found
//! here.

use std::collections::BTreeMap;

use trefoil_clock::{Lsn, ShardId};
use trefoil_node::node::Node;
use trefoil_store::slot::slot_of;

use super::Checker;
use super::history::{KEYS, WriteId, key_name, list};
use super::observe::{EpochId, ends, group_of};
use crate::world::Micros;

/// The start of an epoch.
pub(super) struct Promotion {
    pub(super) at: Micros,
    pub(super) shard: ShardId,
    pub(super) epoch: EpochId,
    /// The last record of each epoch in the new leader's log.
    pub(super) inherited: BTreeMap<EpochId, Lsn>,
    /// After a forced failover, the writes that are missing from the shard's slots. Another shard
    /// may have run them.
    pub(super) lost_imports: Vec<WriteId>,
}

impl Checker {
    pub(super) fn on_promotion(&mut self, at: Micros, node: &Node, epoch: EpochId) {
        let (shard, end) = (group_of(node), node.replica.keyspace.sequencer().last_lsn());
        let inherited = ends(&node.replica.replication.epochs(), end).collect();
        let mut lost_imports = Vec::new();
        if let Some(table) = node.replica.sharding.table().filter(|_| self.promises.is_forced) {
            let is_owned = |key: &usize| table.owned.has_slot(slot_of(key_name(*key).as_bytes()));
            for key in (0..KEYS).filter(is_owned) {
                let (kept, writes) = (list(&node.replica.keyspace, key), &self.history.writes);
                let is_lost = |id: &WriteId| {
                    writes[*id].record.is_some()
                        && writes[*id].keys.contains(&key)
                        && !kept.contains(id)
                };
                lost_imports.extend((0..writes.len()).filter(is_lost));
            }
        }
        self.promotions.push(Promotion { at, shard, epoch, inherited, lost_imports });
    }

    /// The promotions of leaders that lacked a write of an earlier epoch.
    pub(super) fn losses_of(&self, id: WriteId) -> impl Iterator<Item = &Promotion> {
        let write = &self.history.writes[id];
        let latest = write.record.map(|(epoch, _)| (epoch, write.lsn_max));
        self.promotions.iter().filter(move |promotion| {
            let is_lost = |(epoch, lsn): &(EpochId, Lsn)| {
                self.epochs[epoch].shard == Some(promotion.shard)
                    && *epoch != promotion.epoch
                    && epoch.0 <= promotion.epoch.0
                    && promotion.inherited.get(epoch).is_none_or(|last| last < lsn)
            };
            write.earlier_records.iter().chain(&latest).any(is_lost)
                || promotion.lost_imports.contains(&id)
        })
    }

    /// Whether a shard's newest epoch lacked a write at some moment between `from` and `until`.
    pub(super) fn was_lost_during(&self, id: WriteId, from: Micros, until: Micros) -> bool {
        self.losses_of(id).any(|loss| {
            let mut earlier = self.promotions.iter().filter(|it| it.at < from);
            loss.at <= until
                && !earlier.any(|it| it.shard == loss.shard && it.epoch.0 > loss.epoch.0)
        })
    }
}

#[cfg(test)]
impl Checker {
    /// Writes 0 and 1 are acknowledged in shard 0 at time 10. Epoch 2 starts at time 100 without
    /// write 1, and epoch 3 brings it back at time 200.
    pub(super) fn with_lost_write() -> Checker {
        let (mut checker, shard) = (Checker::default(), ShardId(0));
        let epoch = |number| (trefoil_clock::Epoch(number), trefoil_clock::NodeId(1));
        checker.epochs.entry(epoch(1)).or_default().shard = Some(shard);
        for (lsn, next, at) in [(Lsn(1), epoch(2), 100), (Lsn(2), epoch(3), 200)] {
            let id = checker.history.begin_write(vec![0]);
            let write = &mut checker.history.writes[id];
            (write.record, write.lsn_max) = (Some((epoch(1), lsn)), lsn);
            write.outcome = super::history::Outcome::Acknowledged { at: 10, indexes: vec![id] };
            let (inherited, lost_imports) = ([(epoch(1), lsn)].into(), Vec::new());
            checker.promotions.push(Promotion { at, shard, epoch: next, inherited, lost_imports });
        }
        checker
    }
}
