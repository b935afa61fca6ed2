//! This node as a voter: it renews the leases of the shards' leaders, and reports to the Raft
//! leader how long each has been silent.
//!
//! The renewal rule is in `lease::Voter`. This module gives it the revocations in the log,
//! including uncommitted ones.

use trefoil_clock::{Epoch, NodeId, ShardId};

use super::{Action, Control};
use crate::lease::{Voter, VoterView};
use crate::message::{Message, Renew, Silence};

/// A voter's watch over one shard's leader.
#[derive(Debug, Default)]
pub(super) struct LeaderWatch {
    pub(super) voter: Voter,
    /// When the next report to the Raft leader is due.
    next_ms: u64,
    /// The Raft leader knows that the shard's leader has been silent for too long.
    reported_silent: bool,
}

impl LeaderWatch {
    /// Schedules a report for a new Raft leader.
    pub(super) fn report_at_once(&mut self, now_ms: u64) {
        (self.next_ms, self.reported_silent) = (now_ms, false);
    }
}

impl Control {
    /// Whether this node reports on the leaders.
    fn is_watching(&self) -> bool {
        self.has_applied
            && self.state.is_managed()
            && self.raft.config().is_voter(self.own.node)
            && self.raft.leader().is_some()
    }

    /// When the next report is due, unless a renewal arrives first.
    pub(super) fn voting_ms(&self) -> Option<u64> {
        let times = self.watches.iter().map(|(shard, watch)| self.report_due_ms(*shard, watch));
        self.is_watching().then(|| times.min())?
    }

    fn report_due_ms(&self, shard: ShardId, watch: &LeaderWatch) -> u64 {
        let silent_ms = watch.voter.failed_at_ms(self.state.timers.timeout_ms);
        let counts = !watch.reported_silent && !self.holds_alone(shard);
        if counts { watch.next_ms.min(silent_ms) } else { watch.next_ms }
    }

    /// A leader that is the only voter does not ask itself for its lease.
    fn holds_alone(&self, shard: ShardId) -> bool {
        shard == self.shard && self.holder.until_ms() == u64::MAX
    }

    /// Counts `node` as failed in the shard that it leads, until its next renewal request.
    pub(super) fn suspect(&mut self, node: NodeId) {
        for (id, shard) in self.state.shards.iter().filter(|(_, shard)| shard.leader == node) {
            let watch = self.watches.get_mut(id).filter(|it| it.voter.epoch() == shard.epoch);
            watch.into_iter().for_each(|watch| watch.voter.on_disconnected());
        }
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
        if self.halted || !is_plausible {
            return;
        }
        let epoch = shard.map_or(Epoch::default(), |shard| shard.epoch);
        let revoked = self.revocations.newest(renew.shard, shard);
        let view = VoterView { own: self.own.node, voters: self.raft.quorum(), epoch, revoked };
        let watch = self.watches.entry(renew.shard).or_default();
        if let Some(renewed) = watch.voter.on_renew(now_ms, renew, view) {
            watch.reported_silent = false;
            self.send(from, Message::Renewed(renewed), out);
        }
    }

    /// Tells the Raft leader how long each shard's leader has been silent.
    pub(super) fn report_silences(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        let mut watches = std::mem::take(&mut self.watches);
        let (own, quorum) = (self.shard, self.raft.quorum());
        let is_voter = quorum.contains(self.own.node);
        watches.retain(|id, _| *id == own || is_voter && self.state.shards.contains_key(id));
        for (id, shard) in self.state.shards.iter().filter(|(id, _)| is_voter || **id == own) {
            watches.entry(*id).or_default().voter.watch(now_ms, shard.epoch, quorum);
        }
        let raft_leader = self.raft.leader().filter(|_| self.is_watching());
        for (&shard, watch) in &mut watches {
            let Some(to) = raft_leader.filter(|_| self.report_due_ms(shard, watch) <= now_ms)
            else {
                continue;
            };
            let timeout_ms = self.state.timers.timeout_ms;
            let silent_ms =
                if self.holds_alone(shard) { 0 } else { watch.voter.silent_ms(now_ms, timeout_ms) };
            watch.next_ms = now_ms.saturating_add(self.options.silence_report_ms);
            watch.reported_silent = silent_ms >= timeout_ms;
            let (epoch, leader_end) = (watch.voter.epoch(), watch.voter.leader_end());
            self.send(to, Message::Silence(Silence { shard, epoch, silent_ms, leader_end }), out);
        }
        self.watches = watches;
    }
}
