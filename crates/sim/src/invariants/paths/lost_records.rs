//! Finds the operations that may have been lost together with a leader's records.
//!
//! An operation is excused only if a record that was written between its request and its reply has
//! been lost, and only in a configuration that may lose acknowledged writes.

use std::collections::BTreeMap;

use trefoil_clock::Lsn;
use trefoil_node::node::Node;

use super::Operations;
use crate::invariants::observe::EpochId;
use crate::invariants::{Checker, Survivor};
use crate::world::Micros;

/// For each epoch, the end of its leader's log after each step that has extended it.
pub(super) type WriteTimes = BTreeMap<EpochId, Vec<(Lsn, Micros)>>;

impl Operations {
    pub(in crate::invariants) fn on_step(&mut self, now: Micros, node: &Node) {
        let replication = &node.replica.replication;
        if self.all.is_empty() || !replication.is_leading() {
            return;
        }
        let last = node.replica.keyspace.sequencer().last_lsn();
        let ends =
            self.written.entry((replication.epoch(), replication.identity().node)).or_default();
        if ends.last().is_none_or(|(before, _)| *before != last) {
            ends.push((last, now));
        }
    }
}

impl Checker {
    pub(super) fn mark_lost_operations(&mut self, survivors: &[Survivor]) {
        let promises = &self.promises;
        if (promises.keeps_commits && promises.is_always_strict) || promises.has_quorums {
            return;
        }
        let mut lost_at = Vec::new();
        for (epoch, ends) in &self.operations.written {
            let (surviving, inherited) =
                (self.last_surviving(*epoch, survivors), self.last_inherited(*epoch));
            let lost = ends.iter().filter(|(last, _)| *last > surviving.min(inherited));
            lost_at.extend(lost.map(|(_, at)| *at));
        }
        // A forced failover of a migration's target may lose the copy of any earlier write.
        let may_lose_imports = promises.is_sharded && promises.is_forced;
        let mut imports = self.promotions.iter().filter(|it| !it.lost_imports.is_empty());
        let import_lost_at = imports.next_back().filter(|_| may_lose_imports).map(|it| it.at);
        for operation in &mut self.operations.all {
            let in_flight = operation.sent_at..=operation.ended_at;
            operation.may_be_lost = lost_at.iter().any(|at| in_flight.contains(at))
                || import_lost_at.is_some_and(|at| operation.sent_at < at);
        }
    }

    /// The last record of an epoch that is part of the final data.
    fn last_surviving(&self, epoch: EpochId, survivors: &[Survivor]) -> Lsn {
        let progress = self.epochs.get(&epoch);
        let has_handed_over = self.promises.departed.contains(&epoch.1)
            || progress
                .and_then(|it| it.shard)
                .is_some_and(|it| self.promises.retired.contains(&it));
        match has_handed_over {
            true => progress.and_then(|it| it.lost_after).unwrap_or(Lsn(u64::MAX)),
            false => Survivor::last_of(survivors, epoch),
        }
    }

    /// The last record of an epoch that every later leader of its group has had.
    fn last_inherited(&self, epoch: EpochId) -> Lsn {
        let shard = self.epochs.get(&epoch).and_then(|it| it.shard);
        let later = self.promotions.iter().filter(|promotion| {
            Some(promotion.shard) == shard
                && promotion.epoch != epoch
                && promotion.epoch.0 >= epoch.0
        });
        let ends = later.map(|it| it.inherited.get(&epoch).copied().unwrap_or_default());
        ends.min().unwrap_or(Lsn(u64::MAX))
    }
}
