//! This node as a voter: it renews the leases of the shards' leaders, and reports to the Raft
//! leader how long each has been silent.
//!
//! The renewal rule is in `lease::Voter`. This module gives it the revocations in the log,
//! including uncommitted ones.

use trefoil_clock::{Epoch, NodeId, ShardId};

use super::{Action, Control};
use crate::lease::{Known, Voter};
use crate::message::{Heard, Message, Renew};

/// A voter's watch over one shard's leader.
#[derive(Debug, Default)]
pub(super) struct Vote {
    pub(super) voter: Voter,
    /// When the next report to the Raft leader is due.
    next_ms: u64,
    /// The Raft leader knows that the shard's leader has been silent for too long.
    said_silent: bool,
}

impl Vote {
    /// Schedules a report for a new Raft leader.
    pub(super) fn report_at_once(&mut self, now_ms: u64) {
        (self.next_ms, self.said_silent) = (now_ms, false);
    }
}

impl Control {
    /// Whether this node reports on the leaders.
    fn watches(&self) -> bool {
        self.informed
            && self.state.is_managed()
            && self.raft.config().is_voter(self.own.node)
            && self.raft.leader().is_some()
    }

    /// When the next report is due, unless a renewal arrives first.
    pub(super) fn voting_ms(&self) -> Option<u64> {
        let times = self.votes.iter().map(|(shard, vote)| self.report_due_ms(*shard, vote));
        self.watches().then(|| times.min())?
    }

    fn report_due_ms(&self, shard: ShardId, vote: &Vote) -> u64 {
        let failover_ms = self.options.controller.failover_ms;
        let silent_ms = vote.voter.answered_ms().saturating_add(failover_ms);
        let counts = !vote.said_silent && !self.holds_alone(shard);
        if counts { vote.next_ms.min(silent_ms) } else { vote.next_ms }
    }

    /// A leader that is the only voter does not ask itself for its lease.
    fn holds_alone(&self, shard: ShardId) -> bool {
        shard == self.shard && self.holder.until_ms() == u64::MAX
    }

    pub(super) fn on_renew(
        &mut self,
        now_ms: u64,
        from: NodeId,
        renew: &Renew,
        out: &mut Vec<Action>,
    ) {
        let shard = self.state.shards.get(&renew.shard);
        let is_plausible = match shard {
            Some(shard) => shard.epoch != renew.epoch || shard.leader == from,
            None => renew.shard == self.shard && !self.state.sharding.is_enabled(),
        };
        if self.mute || !is_plausible {
            return;
        }
        let epoch = shard.map_or(Epoch::default(), |shard| shard.epoch);
        let revoked = self.revocations.newest(renew.shard, shard);
        let known = Known { own: self.own.node, voters: self.raft.quorum(), epoch, revoked };
        let vote = self.votes.entry(renew.shard).or_default();
        if let Some(renewed) = vote.voter.on_renew(now_ms, renew, known) {
            vote.said_silent = false;
            self.send(from, Message::Renewed(renewed), out);
        }
    }

    /// Tells the Raft leader how long each shard's leader has been silent.
    pub(super) fn tell_heard(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let mut votes = std::mem::take(&mut self.votes);
        let (own, quorum) = (self.shard, self.raft.quorum());
        let is_voter = quorum.contains(self.own.node);
        votes.retain(|id, _| *id == own || is_voter && self.state.shards.contains_key(id));
        for (id, shard) in self.state.shards.iter().filter(|(id, _)| is_voter || **id == own) {
            votes.entry(*id).or_default().voter.watch(now_ms, shard.epoch, quorum);
        }
        let raft_leader = self.raft.leader().filter(|_| self.watches());
        for (&shard, vote) in &mut votes {
            let Some(to) = raft_leader.filter(|_| self.report_due_ms(shard, vote) <= now_ms) else {
                continue;
            };
            let answered_ms =
                if self.holds_alone(shard) { now_ms } else { vote.voter.answered_ms() };
            let silent_ms = now_ms.saturating_sub(answered_ms);
            vote.next_ms = now_ms.saturating_add(self.options.heard_ms);
            vote.said_silent = silent_ms >= self.options.controller.failover_ms;
            let (epoch, leader_end) = (vote.voter.epoch(), vote.voter.leader_end());
            self.send(to, Message::Heard(Heard { shard, epoch, silent_ms, leader_end }), out);
        }
        self.votes = votes;
    }
}
