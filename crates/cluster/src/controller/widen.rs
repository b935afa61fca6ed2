//! The two cases in which an election also considers data nodes that are not electable.

use std::task::Poll;

use trefoil_clock::{NodeId, SortedMap};
use trefoil_replication::single_leader::Acks;

use super::choose::FencedReport;
use super::{ControllerInput, ShardController};
use crate::request::Force;
use crate::state::Shard;

impl ShardController {
    /// The shard with further candidates, if it needs them. Until the election has `waited`, it can
    /// be pending on their reports.
    pub(super) fn widen(
        &self,
        input: &ControllerInput<'_>,
        shard: &Shard,
        reports: &SortedMap<NodeId, FencedReport>,
        waited: bool,
    ) -> Poll<Option<Shard>> {
        let all = || with_electable(shard, input.state.nodes_of(self.shard));
        // The only electable node has lost power, and a follower may still have its last records.
        let is_doubtful = reports.get(&shard.leader).is_some_and(|it| it.present && !it.intact);
        if is_doubtful && shard.electable.len() == 1 {
            let all = all();
            let reports = self.fenced_reports(input, &all);
            return match waited || reports.len() == all.electable.len() {
                true => Poll::Ready(with_nodes_ahead(shard, &reports)),
                false => Poll::Pending,
            };
        }
        // An operator gives up the writes of electable nodes that are all gone.
        let is_forced = self.order.is_some_and(|order| order.force == Force::Yes);
        Poll::Ready((is_forced && waited && !reports.values().any(|it| it.present)).then(all))
    }
}

/// The shard as if these nodes were electable, under a rule that proves nothing about their logs.
fn with_electable(shard: &Shard, nodes: impl Iterator<Item = NodeId>) -> Shard {
    Shard { electable: nodes.collect(), acks: Acks::Async, ..shard.clone() }
}

/// The shard with the nodes that are ahead of its old leader, if there are any. A log that ends in
/// the revoked epoch is a prefix of what that leader has written, so it includes the shorter one.
fn with_nodes_ahead(shard: &Shard, reports: &SortedMap<NodeId, FencedReport>) -> Option<Shard> {
    let end = reports.get(&shard.leader)?.end;
    let is_ahead =
        |it: &FencedReport| it.present && it.whole && it.end.epoch == shard.epoch && it.end > end;
    let ahead = reports.iter().filter(|(_, it)| is_ahead(it)).map(|(node, _)| *node);
    Some(with_electable(shard, ahead.chain([shard.leader]))).filter(|it| it.electable.len() > 1)
}
