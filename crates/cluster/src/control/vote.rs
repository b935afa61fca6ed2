//! This node as a voter: it renews the leases of the shards' leaders, and reports to the Raft
//! leader how long each has been silent.
//!
//! The renewal rule is in `lease::Voter`. This module gives it the revocations in the log,
//! including uncommitted ones.

use trefoil_clock::{Epoch, NodeId, ShardId, SortedMap};

use super::{Action, Control};
use crate::lease::{Voter, VoterView};
use crate::message::{Message, Renew, Silence};
use crate::raft::{Index, Quorum};

/// A voter's watches over the shards' leaders. It reports on all of them together.
#[derive(Debug, Default)]
pub(super) struct Watches {
    of: SortedMap<ShardId, LeaderWatch>,
    /// When the next periodic report to the Raft leader is due.
    next_ms: u64,
    /// The state from which `of` was last updated.
    basis: Option<Basis>,
}

/// A voter's watch over one shard's leader.
#[derive(Debug, Default)]
struct LeaderWatch {
    voter: Voter,
    /// The Raft leader knows that the shard's leader has been silent for too long.
    reported_silent: bool,
}

/// The inputs that decide which shards and epochs are watched.
#[derive(Debug)]
struct Basis {
    applied: Index,
    voters: Quorum,
    /// A renewal request can add a watch.
    watches: usize,
}

impl Watches {
    /// Schedules a report for a new Raft leader.
    pub(super) fn report_at_once(&mut self, now_ms: u64) {
        self.next_ms = now_ms;
        self.of.values_mut().for_each(|watch| watch.reported_silent = false);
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
        let Watches { of, next_ms, .. } = &self.watches;
        if of.is_empty() || !self.is_watching() {
            return None;
        }
        let unreported =
            of.iter().filter(|(id, it)| !it.reported_silent && !self.holds_alone(**id));
        let failures =
            unreported.map(|(_, it)| it.voter.failed_at_ms(self.state.timers.timeout_ms));
        Some(failures.fold(*next_ms, u64::min))
    }

    /// A leader that is the only voter does not ask itself for its lease.
    fn holds_alone(&self, shard: ShardId) -> bool {
        shard == self.shard && self.holder.until_ms() == u64::MAX
    }

    /// Counts `node` as failed in the shard that it leads, until its next renewal request.
    pub(super) fn suspect(&mut self, node: NodeId) {
        for (id, shard) in self.state.shards.iter().filter(|(_, shard)| shard.leader == node) {
            let watch = self.watches.of.get_mut(id).filter(|it| it.voter.epoch() == shard.epoch);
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
        let watch = self.watches.of.entry(renew.shard).or_default();
        if let Some(renewed) = watch.voter.on_renew(now_ms, renew, view) {
            watch.reported_silent = false;
            self.send(from, Message::Renewed(renewed), out);
        }
    }

    /// Watches the current epoch of every shard if this node votes, and otherwise of its own.
    fn update_watches(&mut self, now_ms: u64) {
        let Watches { of, basis, .. } = &mut self.watches;
        let (own, applied, voters) = (self.shard, self.applied, self.raft.quorum());
        let is_current =
            |it: &Basis| it.applied == applied && it.voters == *voters && it.watches == of.len();
        if basis.as_ref().is_some_and(is_current) {
            return;
        }
        let is_voter = voters.contains(self.own.node);
        of.retain(|id, _| *id == own || is_voter && self.state.shards.contains_key(id));
        for (id, shard) in self.state.shards.iter().filter(|(id, _)| is_voter || **id == own) {
            of.entry(*id).or_default().voter.watch(now_ms, shard.epoch, voters);
        }
        *basis = Some(Basis { applied, voters: voters.clone(), watches: of.len() });
    }

    /// Tells the Raft leader how long each shard's leader has been silent: periodically, and at
    /// once when one of them has been silent for too long.
    pub(super) fn report_silences(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        self.update_watches(now_ms);
        let is_due = self.voting_ms().is_some_and(|at_ms| at_ms <= now_ms);
        let Some(to) = self.raft.leader().filter(|_| is_due) else { return };
        self.watches.next_ms = now_ms.saturating_add(self.options.silence_report_ms);
        let timeout_ms = self.state.timers.timeout_ms;
        let held_alone = Some(self.shard).filter(|shard| self.holds_alone(*shard));
        let mut silences = Vec::new();
        for (&shard, LeaderWatch { voter, reported_silent }) in &mut self.watches.of {
            let silent_ms =
                if held_alone == Some(shard) { 0 } else { voter.silent_ms(now_ms, timeout_ms) };
            *reported_silent = silent_ms >= timeout_ms;
            let (epoch, leader_end) = (voter.epoch(), voter.leader_end());
            silences.push(Silence { shard, epoch, silent_ms, leader_end });
        }
        if silences.len() > 1 {
            self.send(to, Message::Silences(silences), out);
        } else {
            silences.into_iter().for_each(|it| self.send(to, Message::Silence(it), out));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::receive::tests::founder;
    use crate::state::FIRST_SHARD;

    const NOW_MS: u64 = 1_000;

    /// The only voter of a cluster in which other nodes lead three more shards.
    fn voter() -> Control {
        let (mut control, mut out) = (founder(1, 7), Vec::new());
        control.on_timeout(NOW_MS, &mut out);
        while !out.is_empty() {
            if let Action::Persist { ticket, .. } = out.remove(0) {
                control.on_persisted(NOW_MS, ticket, &mut out);
            }
        }
        for id in 1..=3 {
            let mut shard = control.state.shards[&FIRST_SHARD].clone();
            shard.leader = NodeId(10 + u128::from(id));
            control.state.shards.insert(ShardId(id), shard);
        }
        (control.state.stays_managed, control.watches) = (true, Watches::default());
        control
    }

    fn reports(control: &mut Control, now_ms: u64) -> Vec<Message> {
        control.report_silences(now_ms, &mut Vec::new());
        control.inbox.drain(..).collect()
    }

    #[test]
    fn a_crash_is_reported_at_once_and_then_periodically() {
        let mut control = voter();
        assert_eq!(reports(&mut control, NOW_MS).len(), 1);
        assert_eq!(reports(&mut control, NOW_MS + 10), []);
        control.suspect(NodeId(12));
        let sent = reports(&mut control, NOW_MS + 10);
        let [Message::Silences(silences)] = &sent[..] else { panic!("one report: {sent:?}") };
        assert_eq!(silences.len(), 4, "one message covers all shards");
        let failed = silences.iter().filter(|it| it.silent_ms >= control.state.timers.timeout_ms);
        assert_eq!(failed.map(|it| it.shard).collect::<Vec<_>>(), [ShardId(2)]);
        assert_eq!(control.voting_ms(), Some(NOW_MS + 10 + control.options.silence_report_ms));
    }
}
