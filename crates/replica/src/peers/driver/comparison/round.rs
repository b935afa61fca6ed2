//! One mark on the leader: its own sample, and the replies to it.

use std::ops::Range;

use trefoil_clock::{NodeId, SortedMap};
use trefoil_store::Keyspace;
use trefoil_store::sample::{Hashes, Hashing, Sample};
use trefoil_wire::peer::{MarkOutcome, MarkReply};

use super::SLICE_BYTES;
use crate::repair::follower_comparison::Obstacle;

/// How long the leader waits for a lock, or for a follower that reports no progress.
const TIMEOUT_MS: u64 = 5_000;

/// The leader's followers, each with the reason why it cannot be compared now.
pub(super) type Followers = SortedMap<NodeId, Option<Obstacle>>;

/// The parts in which a follower differs from the leader, each with the difference of the hashes.
pub(super) type Differences = Vec<(u16, u64)>;

/// The comparison of some consecutive parts.
pub(super) struct Round {
    pub(super) id: u64,
    pub(super) parts: Range<u16>,
    /// `None` until the leader has got the locks and sent the mark.
    pub(super) sample: Option<Sample>,
    pub(super) is_hashed: bool,
    /// When the leader last made progress.
    advanced_ms: u64,
    /// The followers that have not finished, and when each last made progress.
    awaited: SortedMap<NodeId, u64>,
    replies: SortedMap<NodeId, Result<Hashes, Obstacle>>,
}

impl Round {
    pub(super) fn new(id: u64, parts: Range<u16>, followers: &Followers, now_ms: u64) -> Round {
        let awaited = followers.keys().map(|node| (*node, now_ms)).collect();
        let (sample, is_hashed, replies) = Default::default();
        Round { id, parts, sample, is_hashed, advanced_ms: now_ms, awaited, replies }
    }

    pub(super) fn on_reply(&mut self, reply: &MarkReply, now_ms: u64) {
        if reply.id != self.id || self.awaited.remove(&reply.node).is_none() {
            return;
        }
        match &reply.outcome {
            MarkOutcome::Working => _ = self.awaited.insert(reply.node, now_ms),
            MarkOutcome::Skipped => _ = self.replies.insert(reply.node, Err(Obstacle::Busy)),
            MarkOutcome::Hashes(hashes) => {
                self.replies.insert(reply.node, Ok(hashes.iter().copied().collect()));
            }
        }
    }

    /// Hashes a slice of the leader's sample, and stops waiting for replies that will not come.
    pub(super) fn step(&mut self, keyspace: &Keyspace, followers: &Followers, now_ms: u64) {
        let hashing = self.sample.as_mut().map(|sample| sample.step(keyspace, SLICE_BYTES));
        self.is_hashed = hashing == Some(Hashing::Done);
        if matches!(hashing, Some(Hashing::Working | Hashing::Done)) {
            self.advanced_ms = now_ms;
        }
        if hashing == Some(Hashing::Flushed) || now_ms >= self.advanced_ms + TIMEOUT_MS {
            self.replies.retain(|node, reply| {
                self.awaited.extend(reply.is_ok().then_some((*node, now_ms)));
                reply.is_err()
            });
            let nodes = std::mem::take(&mut self.awaited).into_keys();
            self.replies.extend(nodes.map(|node| (node, Err(Obstacle::Busy))));
        }
        self.awaited.retain(|node, advanced_ms| {
            let silent = (now_ms >= *advanced_ms + TIMEOUT_MS).then_some(Obstacle::Silent);
            let obstacle = followers.get(node).map_or(Some(Obstacle::Offline), |it| it.or(silent));
            self.replies.extend(obstacle.map(|obstacle| (*node, Err(obstacle))));
            obstacle.is_none()
        });
    }

    pub(super) fn is_finished(&self) -> bool {
        self.awaited.is_empty() && (self.is_hashed || self.replies.values().all(Result::is_err))
    }

    /// The result for each follower of a finished round.
    pub(super) fn results(&self) -> Vec<(NodeId, Result<Differences, Obstacle>)> {
        let compare = |reply: &Result<Hashes, Obstacle>| {
            let theirs = reply.as_ref().map_err(|obstacle| *obstacle)?;
            let own = self.sample.as_ref().ok_or(Obstacle::Busy)?.hashes();
            let hash = |hashes: &Hashes, part| hashes.get(&part).copied().unwrap_or(0);
            let parts = if own == theirs { 0..0 } else { self.parts.clone() };
            let all = parts.map(|part| (part, hash(theirs, part).wrapping_sub(hash(own, part))));
            Ok(all.filter(|(_, difference)| *difference != 0).collect())
        };
        self.replies.iter().map(|(node, reply)| (*node, compare(reply))).collect()
    }
}
