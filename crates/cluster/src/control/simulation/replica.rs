//! A minimal model of data replication. A leader sends its whole log, followers acknowledge its
//! length, and the leader commits by the rules in force (rules 5, 7 and 10).

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Epoch, Lsn, NodeId, Position};
use trefoil_replication::single_leader::Acks;

/// A record: its epoch and a unique value.
pub(super) type Record = (Epoch, u64);

/// A commit quorum: the followers that count, and how many are needed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Rule {
    pub(super) members: BTreeSet<NodeId>,
    pub(super) acks: Acks,
}

impl Rule {
    fn commits(&self, acked: &BTreeMap<NodeId, usize>) -> usize {
        let Some(needed) = self.acks.needed(self.members.len()) else { return 0 };
        let mut ends: Vec<usize> =
            self.members.iter().map(|node| acked.get(node).copied().unwrap_or(0)).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        needed.checked_sub(1).map_or(usize::MAX, |at| ends[at])
    }
}

/// A leader's state in one epoch.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) epoch: Epoch,
    /// The epoch's first record. Earlier records are committed only together with it.
    barrier: usize,
    pub(super) rule: Rule,
    /// A proposed rule. Commits satisfy both rules until Raft has committed it (rule 10).
    pub(super) next: Option<Rule>,
    pub(super) acked: BTreeMap<NodeId, usize>,
    pub(super) committed: usize,
    /// The successor in a handover, and the deadline on this node's clock.
    pub(super) pause: Option<(NodeId, u64)>,
}

/// One node's data log and role.
#[derive(Clone, Debug, Default)]
pub(super) struct Replica {
    pub(super) log: Vec<Record>,
    /// On a leader, the records that survive a crash. A follower syncs all records at once.
    pub(super) flushed: usize,
    /// The newest epoch in which this node has led. It survives a crash.
    pub(super) led_before: Option<Epoch>,
    pub(super) leader: Option<Leader>,
    pub(super) fenced: Option<Epoch>,
    pub(super) following: Option<(NodeId, Epoch)>,
    /// The length of the longest log received from the current leader.
    taken: usize,
}

impl Replica {
    pub(super) fn end(&self) -> Position {
        let epoch = self.log.last().map_or(Epoch::default(), |(epoch, _)| *epoch);
        Position { epoch, lsn: Lsn(self.log.len() as u64) }
    }

    pub(super) fn led(&self) -> Option<Epoch> {
        self.leader.as_ref().map(|leader| leader.epoch)
    }

    pub(super) fn lead(&mut self, epoch: Epoch, rule: Rule, value: u64) {
        (self.fenced, self.following, self.taken) = (None, None, 0);
        self.led_before = Some(epoch);
        let barrier = self.log.len() + 1;
        self.log.push((epoch, value));
        self.leader = Some(Leader {
            epoch,
            barrier,
            rule,
            next: None,
            acked: BTreeMap::new(),
            committed: 0,
            pause: None,
        });
    }

    pub(super) fn follow(&mut self, leader: NodeId, epoch: Epoch) {
        if self.following != Some((leader, epoch)) {
            (self.leader, self.fenced, self.taken) = (None, None, 0);
            self.following = Some((leader, epoch));
        }
    }

    pub(super) fn fence(&mut self, epoch: Epoch) {
        (self.leader, self.following) = (None, None);
        self.fenced = self.fenced.max(Some(epoch));
        self.flushed = self.log.len();
    }

    /// Takes a leader's log, and returns the length to acknowledge. Returns `None` unless this node
    /// follows that leader.
    pub(super) fn take(&mut self, from: NodeId, epoch: Epoch, log: &[Record]) -> Option<usize> {
        if self.following != Some((from, epoch)) {
            return None;
        }
        if log.len() >= self.taken {
            self.taken = log.len();
            self.log = log.to_vec();
            self.flushed = log.len();
        }
        Some(self.taken)
    }

    pub(super) fn on_acked(&mut self, from: NodeId, epoch: Epoch, end: usize) {
        if let Some(leader) = self.leader.as_mut().filter(|leader| leader.epoch == epoch) {
            let acked = leader.acked.entry(from).or_default();
            *acked = end.max(*acked);
        }
    }

    pub(super) fn flush(&mut self) {
        self.flushed = self.log.len();
    }

    /// Commits what the rules in force allow.
    pub(super) fn commit(&mut self) {
        let (flushed, own) = (self.flushed, self.log.len());
        let Some(leader) = &mut self.leader else { return };
        let next = leader.next.as_ref().map_or(usize::MAX, |next| next.commits(&leader.acked));
        let reached = leader.rule.commits(&leader.acked).min(next).min(flushed).min(own);
        if reached >= leader.barrier {
            leader.committed = leader.committed.max(reached);
        }
    }

    /// The rule to propose, if the followers that have caught up differ from the current set.
    pub(super) fn better_rule(&self, reachable: &BTreeSet<NodeId>) -> Option<Rule> {
        let leader = self.leader.as_ref().filter(|leader| leader.next.is_none())?;
        let keeps_up = |node: &&NodeId| {
            let acked = leader.acked.get(node).copied().unwrap_or(0);
            reachable.contains(node) && acked >= leader.committed.max(leader.barrier)
        };
        let members: BTreeSet<NodeId> = reachable.iter().filter(keeps_up).copied().collect();
        let rule = Rule { members, acks: leader.rule.acks };
        let commits_all = rule.commits(&leader.acked) >= leader.committed;
        (rule != leader.rule && !rule.members.is_empty() && commits_all).then_some(rule)
    }

    /// Loses the role and, on a leader, the unsynced records.
    pub(super) fn crash(&mut self) {
        if self.leader.take().is_some() {
            self.log.truncate(self.flushed);
        }
        (self.fenced, self.following, self.taken) = (None, None, 0);
    }
}
