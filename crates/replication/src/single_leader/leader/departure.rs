//! Followers that are removed from the cluster while they run.
//!
//! Such a follower first leaves the electable set, as soon as the others can acknowledge writes
//! without it. It keeps replicating until the control plane has removed it, and is readmitted if
//! the removal is cancelled or writes need it again.

use trefoil_clock::{NodeId, SortedSet};

use super::progress::Progress;
use super::{CloseReason, Leader, LeaderAction};

/// The shard's nodes, as the control plane last reported them.
#[derive(Debug, Default)]
pub(super) struct Departures {
    nodes: SortedSet<NodeId>,
    leaving: SortedSet<NodeId>,
}

impl Departures {
    pub(super) fn is_leaving(&self, node: NodeId) -> bool {
        self.leaving.contains(&node)
    }
}

impl Leader {
    /// Takes the nodes of the shard, and those of them that are `leaving`. A follower that was
    /// among the `nodes` of the previous call, and no longer is, is disconnected and forgotten.
    pub fn set_shard_nodes(
        &mut self,
        now_ms: u64,
        nodes: SortedSet<NodeId>,
        leaving: SortedSet<NodeId>,
        out: &mut Vec<LeaderAction>,
    ) {
        let before = std::mem::replace(&mut self.departures, Departures { nodes, leaving });
        for node in &before.nodes - &self.departures.nodes {
            if self.rules.is_member(node) || self.rules.wanted().contains(&node) {
                // The commit rule needs its progress until the change of the electable set is
                // confirmed.
                self.departures.nodes.insert(node);
                continue;
            }
            if let Some(link) = self.attached(node).map(|attached| attached.link) {
                self.close(now_ms, link, CloseReason::Removed, out);
            }
            self.followers.remove(&node);
            self.release_unused_snapshot(out);
        }
        if !self.departures.leaving.is_empty() && self.can_spare_leaving() {
            self.drop_leaving();
            self.advance(out);
        }
    }

    /// Whether enough other members are in sync to acknowledge writes.
    pub(super) fn can_spare_leaving(&self) -> bool {
        let counts = |node: &&NodeId| {
            !self.departures.is_leaving(**node)
                && self.rules.would_count(**node)
                && self.followers.get(node).is_some_and(Progress::is_in_sync)
        };
        self.rules.wanted().iter().filter(counts).count() >= self.acks_needed()
    }

    /// Drops them like absent members, which are readmitted once they qualify again.
    pub(super) fn drop_leaving(&mut self) {
        for node in &self.departures.leaving {
            if let Some(progress) = self.followers.get_mut(node) {
                progress.presence.is_dropped = true;
                self.rules.want_no_member(*node);
            }
        }
    }
}
