//! P5: a failover loses at most `max-loss` acknowledged writes, unless the operator forced it.

use std::collections::BTreeMap;

use trefoil_node::node::Node;

use super::Checker;
use super::history::Outcome;
use super::observe::ends;
use crate::world::{Host, World};

impl Checker {
    /// Counts the acknowledged writes that a new leader lacks.
    pub(super) fn check_loss(&mut self, world: &mut World, host: Host, node: &Node) {
        let Some(allowed) = self.promises.max_loss.filter(|_| !self.promises.is_forced) else {
            return;
        };
        if self
            .agreed
            .shard(node.replica.sharding.shard())
            .is_none_or(|it| it.epoch != node.replica.replication.epoch())
        {
            // Another node has been elected since. This one gets no lease.
            return;
        }
        let end = node.replica.keyspace.sequencer().last_lsn();
        let kept: BTreeMap<_, _> = ends(&self.nodes[host].epochs, end).collect();
        let mut count = 0;
        for write in self.history.writes.iter_mut().filter(|write| !write.is_written_off) {
            let is_lost = write
                .record
                .is_some_and(|(epoch, lsn)| kept.get(&epoch).is_none_or(|last| *last < lsn));
            write.is_written_off = is_lost;
            count += u64::from(is_lost && matches!(write.outcome, Outcome::Acknowledged { .. }));
        }
        if count > allowed {
            self.fail(
                "P5: max-loss",
                format!("n{host} lacks {count} acknowledged writes; the limit is {allowed}"),
            );
        } else if count > 0 {
            world.coverage.note("failovers that lost no more than max-loss");
        }
    }
}
