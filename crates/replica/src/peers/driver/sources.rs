//! Chooses the node from which a read replica takes the leader's log.
//!
//! It prefers a follower in its own zone, so that the zone shares one stream, and falls back to the
//! leader. The choice is local and affects no guarantee, so gossip may guide it.

use trefoil_clock::{Epoch, NodeId, SortedMap};
use trefoil_cluster::state::Member;
use trefoil_gossip::MemberState;
use trefoil_log::Disk;
use trefoil_replication::single_leader::FollowerState;

use super::{Part, Peers};
use crate::control::state::MemberStatus;
use crate::storage::data_dir::LeaderAddress;

const CHECK_INTERVAL_MS: u64 = 100;
/// How long a source that has failed is avoided.
const AVOID_MS: u64 = 2_000;
/// How often that time doubles for a source that was not worth leaving a working stream for.
const DOUBLINGS_MAX: u32 = 8;
/// How long a node without data waits for a source that is still syncing.
const SYNC_WAIT_MS: u64 = 600_000;

/// A follower that relays the leader's log to this node.
pub(super) struct Source {
    pub(super) node: NodeId,
    pub(super) address: LeaderAddress,
    chosen_ms: u64,
    /// When it last sent something useful. `None` if it cannot be reached.
    pub(super) useful_ms: Option<u64>,
}

impl Source {
    /// Keeps waiting for a source that is still syncing, which saves a second full sync.
    pub(super) fn on_busy(&mut self, now_ms: u64) {
        if now_ms < self.chosen_ms + SYNC_WAIT_MS {
            self.useful_ms = Some(now_ms);
        }
    }
}

/// A read replica's experience with its sources.
#[derive(Default)]
pub(super) struct Sources {
    pub(super) check_at_ms: u64,
    avoided_until_ms: SortedMap<NodeId, u64>,
    /// How often this node has left a working stream for each source, without success.
    attempts: SortedMap<NodeId, u32>,
}

/// Whether gossip suggests that `node` can relay. With an epoch, it must have records of that
/// epoch.
fn is_promising(seen: &[MemberStatus], node: NodeId, epoch: Option<Epoch>) -> bool {
    let status = seen.iter().find(|it| it.node == node);
    let ends = status.and_then(|it| it.record.as_ref()).map(|it| &it.metadata.shards);
    match (status.map(|it| it.state), epoch) {
        (Some(MemberState::Alive), Some(epoch)) => {
            ends.into_iter().flatten().any(|it| it.epoch == epoch)
        }
        (state, None) => !matches!(state, Some(MemberState::Down | MemberState::Left)),
        (_, Some(_)) => false,
    }
}

impl<D: Disk> Peers<D> {
    /// Leaves a source that has failed, or changes to a better one.
    pub(super) fn choose_source(&mut self) {
        let (now_ms, is_busy) = (self.now_ms, self.change.is_some() || self.is_full());
        let Self { part: Part::Following(following), sources, replica, .. } = self else { return };
        if let Some(source) = following.source.as_mut().filter(|_| is_busy) {
            source.useful_ms = Some(now_ms);
        }
        if is_busy || now_ms < sources.check_at_ms || !replica.topology().is_read_replica() {
            return;
        }
        sources.check_at_ms = now_ms + CHECK_INTERVAL_MS;
        let Some((view, leader)) = replica.control_plane.view().zip(self.agreed.leader) else {
            return;
        };
        let (state, current) =
            (following.core.state(), following.source.as_ref().map(|it| it.node));
        let timeout_ms = view.state.timers.timeout_ms;
        let is_late = |it: &&Source| it.useful_ms.is_none_or(|at_ms| now_ms > at_ms + timeout_ms);
        let failed = following.source.as_ref().filter(is_late).map(|source| source.node);
        let is_working = failed.is_none() && state == FollowerState::Streaming;
        if let Some(node) = failed {
            let doublings = sources.attempts.get(&node).map_or(0, |it| DOUBLINGS_MAX.min(*it));
            sources.avoided_until_ms.insert(node, now_ms + (AVOID_MS << doublings));
        } else if matches!(state, FollowerState::Fetching { .. }) {
            return;
        } else if let Some(node) = current.filter(|_| is_working) {
            sources.attempts.remove(&node);
        }
        sources.avoided_until_ms.retain(|_, until_ms| *until_ms > now_ms);
        let seen = replica.control_plane.membership.seen();
        let epoch = is_working.then(|| following.core.end().epoch);
        let is_usable = |it: &&Member| {
            !sources.avoided_until_ms.contains_key(&it.node)
                && (Some(it.node) == current || is_promising(&seen, it.node, epoch))
        };
        let best = view.state.sources_of(view.own, leader).into_iter().find(is_usable);
        if best.map(|member| member.node) == current {
            return;
        }
        match best {
            Some(member) => tracing::info!("taking the leader's log from node {}", member.node),
            None => tracing::info!("taking the log from the leader itself"),
        }
        if let Some(member) = best.filter(|_| is_working) {
            *sources.attempts.entry(member.node).or_default() += 1;
        }
        let link = following.link();
        following.set_source(best.map(|member| Source {
            node: member.node,
            address: LeaderAddress::of_member(&member.addresses),
            chosen_ms: now_ms,
            useful_ms: Some(now_ms),
        }));
        link.into_iter().for_each(|link| self.drop_link(link));
    }
}
