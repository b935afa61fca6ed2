//! Derives lag samples from a node's own replication state, without any message to other nodes.
//!
//! A follower records itself as well as its leader does, so that its history outlives the leader.

use std::collections::VecDeque;

use trefoil_clock::{Lsn, NodeId, SortedMap};
use trefoil_replica::Replica;
use trefoil_replica::single_leader::replication::{FollowerRow, LinkState, Role};

use super::series::Source::{Direct, Inferred};
use super::series::{Sample, Source};
use crate::node::NodeStatus;

/// The most positions of its leader that a follower remembers: an hour of samples.
const UNAPPLIED_MAX: usize = 3_600;

/// What a [`Sampler`] reads from a node.
#[derive(Debug)]
pub struct Observation {
    pub(super) now_ms: u64,
    pub(super) status: NodeStatus,
    pub(super) applied: Lsn,
    /// A leader's own lag: 0, or its lag behind a majority of the other groups.
    pub(super) leader_lag_ms: Option<u64>,
    /// The node at the other end of each of `status.peers`, if it is known.
    pub(super) peer_nodes: Vec<Option<NodeId>>,
    /// The node is cut off from the voters, so another one may lead by now.
    pub(super) is_lease_expired: bool,
    /// A shorter silence of the leader is the normal pause between heartbeats.
    pub(super) timeout_ms: u64,
}

impl Observation {
    /// Reads a node. It can be called on any thread.
    #[must_use]
    pub fn of(replica: &Replica, now_ms: u64) -> Observation {
        let status = NodeStatus::of(replica, now_ms);
        let homes = status.peers.iter().map(|peer| Some(replica.merging.endpoint(peer.id?)?.node));
        Observation {
            now_ms,
            applied: replica.applier.applied(),
            leader_lag_ms: replica.merging.majority_lag_ms(now_ms),
            peer_nodes: homes.collect(),
            is_lease_expired: replica.control_plane.lease.expired_for_ms().is_some(),
            timeout_ms: replica.control_plane.timers().timeout_ms,
            status,
        }
    }
}

/// Remembers what is needed to measure lag while a link is down.
#[derive(Default, Debug)]
pub struct Sampler {
    /// The last time at which this node led, or received a message while it was streaming.
    heard_ms: Option<u64>,
    /// Ends of the leader's log that are not applied here yet, and when each was first seen.
    unapplied: VecDeque<(Lsn, u64)>,
    /// For each follower, the time at which its data was last known to be current.
    current_ms: SortedMap<NodeId, u64>,
}

impl Sampler {
    /// The lag of the node itself, and of the nodes that it has links with.
    pub fn sample(&mut self, seen: &Observation) -> Vec<Sample> {
        let status = &seen.status;
        if status.topology.is_witness() {
            return Vec::new();
        }
        self.current_ms.retain(|node, _| status.followers.iter().any(|row| row.node == *node));
        let mut samples = match status.role == Role::Leading && !seen.is_lease_expired {
            true => self.as_leader(seen),
            false => self.as_follower(seen),
        };
        samples.extend(status.followers.iter().filter_map(|row| self.of_follower(seen, row)));
        samples
    }

    fn as_leader(&mut self, seen: &Observation) -> Vec<Sample> {
        self.heard_ms = Some(seen.now_ms);
        self.unapplied.clear();
        // Only the other groups know how many records they have yet to send here.
        let records = seen.status.peers.is_empty().then_some(0);
        let own = sample(seen.status.node, Direct, seen.leader_lag_ms, records);
        let peers = seen.status.peers.iter().zip(&seen.peer_nodes);
        let peers =
            peers.filter_map(|(it, node)| Some(sample((*node)?, Inferred, it.lag_ms, it.unsent)));
        [own].into_iter().chain(peers).collect()
    }

    /// The result is a lower bound, because a follower knows only of the records that were
    /// announced.
    fn as_follower(&mut self, seen: &Observation) -> Vec<Sample> {
        let (status, now_ms) = (&seen.status, seen.now_ms);
        let link = status.leader.as_ref();
        let link = link.filter(|link| link.state == LinkState::Streaming && link.heard_ms > 0);
        if let Some(link) = link {
            self.heard_ms = Some(link.heard_ms);
            // A new leader's log can be shorter than that of the previous one.
            self.unapplied.retain(|(end, _)| *end <= link.end);
            let is_new = self.unapplied.back().is_none_or(|(end, _)| *end < link.end);
            if is_new && self.unapplied.len() < UNAPPLIED_MAX {
                self.unapplied.push_back((link.end, now_ms));
            }
        }
        self.unapplied.retain(|(end, _)| *end > seen.applied);
        let Some(silent_ms) = self.heard_ms.map(|at| now_ms.saturating_sub(at)) else {
            return Vec::new();
        };
        let backlog_ms = self.unapplied.front().map_or(0, |(_, at)| now_ms.saturating_sub(*at));
        let Some(link) = link.filter(|_| silent_ms <= seen.timeout_ms) else {
            return vec![sample(status.node, Direct, Some(silent_ms.max(backlog_ms)), None)];
        };
        let records = link.end.0.saturating_sub(seen.applied.0);
        let own = sample(status.node, Direct, Some(backlog_ms), Some(records));
        // The only leader has no lag while it runs. A read replica may stream from a follower.
        let leader =
            link.node.filter(|_| status.merging.is_none() && !status.topology.is_read_replica());
        [own].into_iter().chain(leader.map(|it| sample(it, Inferred, Some(0), Some(0)))).collect()
    }

    fn of_follower(&mut self, seen: &Observation, row: &FollowerRow) -> Option<Sample> {
        let (now_ms, records) = (seen.now_ms, row.backlog().map(|(records, _)| records));
        if seen.is_lease_expired {
            return None;
        }
        if row.state.is_attached() {
            if let Some(lag_ms) = row.lag_ms {
                self.current_ms.insert(row.node, now_ms.saturating_sub(lag_ms));
            }
            return Some(sample(row.node, Direct, row.lag_ms, records));
        }
        // A read replica that is not attached here may be streaming from a follower.
        if row.is_read_replica {
            return None;
        }
        let current_ms = *self.current_ms.entry(row.node).or_insert(now_ms);
        Some(sample(row.node, Inferred, Some(now_ms.saturating_sub(current_ms)), records))
    }
}

fn sample(node: NodeId, source: Source, ms: Option<u64>, records: Option<u64>) -> Sample {
    Sample { node, source, ms, records }
}
