//! Detects a stranded leader: it renews its lease, but its log does not reach its followers.
//!
//! Leases travel in small messages on another connection than the log. They still pass when a path
//! drops large packets, or a firewall drops the replication links.
//!
//! Every commit needs a member of each election quorum. If the followers that hear nothing from the
//! leader are such a quorum, the leader cannot commit, and they can elect a successor without it.

use trefoil_clock::{Epoch, NodeId, Position, SortedMap};

use super::{ControllerInput, Fitness, ShardController};
use crate::state::Shard;

/// How long the followers must have reported the silence, under the default `failover-timeout`. It
/// exceeds the time after which a leader with a stuck thread resigns by itself.
const STRANDED_MS: u64 = 4_000;
/// A follower that reconnects hears the leader's short answer, and stops reporting for
/// `failover-timeout`. A gap up to this long does not count if its log has not grown.
const GAP_MS: u64 = 3_000;

/// The followers that report their leader's replication link as silent.
#[derive(Debug, Default)]
pub(super) struct SilentLinks {
    epoch: Epoch,
    followers: SortedMap<NodeId, SilentLink>,
}

#[derive(Clone, Copy, Debug)]
struct SilentLink {
    since_ms: u64,
    reported_ms: u64,
    /// The end of the follower's log throughout.
    end: Position,
}

impl ShardController {
    /// Records that a follower's replication link has been silent for `failover-timeout`.
    pub(super) fn on_link_silent(&mut self, from: NodeId, input: &ControllerInput<'_>) {
        let Some(shard) = input.state.shards.get(&self.shard) else { return };
        let report = |node| self.reports.get(&node).map(|received| &received.value);
        // A new leader may take long to apply its log, and accepts no follower until then.
        let leads = report(shard.leader).is_some_and(|it| it.led == Some(shard.epoch));
        // The leader commits without a follower that is not electable.
        let counts = leads && shard.electable.contains(&from);
        let Some(end) = report(from).filter(|_| counts).map(|it| it.end) else {
            self.silent_links.followers.remove(&from);
            return;
        };
        if self.silent_links.epoch != shard.epoch {
            self.silent_links = SilentLinks { epoch: shard.epoch, ..SilentLinks::default() };
        }
        let (followers, now_ms) = (&mut self.silent_links.followers, input.now_ms);
        let continues = |it: &&SilentLink| {
            it.end == end && now_ms.saturating_sub(it.reported_ms) <= input.scale(GAP_MS)
        };
        let since_ms = followers.get(&from).filter(continues).map_or(now_ms, |it| it.since_ms);
        followers.insert(from, SilentLink { since_ms, reported_ms: now_ms, end });
    }

    /// Whether the leader cannot commit, and a follower that it does not reach can take over.
    pub(super) fn is_stranded(&self, input: &ControllerInput<'_>, shard: &Shard) -> bool {
        let is_unreached = |node: NodeId| {
            let link = self.silent_links.followers.get(&node).filter(|_| node != shard.leader);
            link.zip(self.reports.get(&node)).is_some_and(|(link, report)| {
                // A newer report without the message means that the link works again.
                link.reported_ms >= report.at_ms
                    && input.now_ms.saturating_sub(link.reported_ms) <= input.candidate_ms()
                    && link.reported_ms - link.since_ms >= input.scale(STRANDED_MS)
                    && report.value.intact
            })
        };
        let can_lead = |node: &NodeId| {
            is_unreached(*node) && self.fitness(input, shard, *node) == Fitness::Fit
        };
        self.silent_links.epoch == shard.epoch
            && shard.electable.iter().any(can_lead)
            && input.state.is_election_quorum(shard, is_unreached)
    }

    /// Whether a node reports itself healthy, and was not stranded as a leader recently.
    pub(super) fn is_healthy(&self, input: &ControllerInput<'_>, node: NodeId) -> bool {
        let damping = input.damping.get(&self.shard);
        self.reports.get(&node).is_some_and(|received| received.value.healthy)
            && damping.is_none_or(|it| it.stranded(input.now_ms).all(|other| other != node))
    }
}
