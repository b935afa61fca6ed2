//! A model of single-leader replication within one shard.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use trefoil_clock::{Epoch, Lsn, NodeId, Position};
use trefoil_cluster::sharding::Holdings;
use trefoil_cluster::state::{GROUP_SLOTS, GROUPS};
use trefoil_replication::single_leader::Acks;

/// The number of keys. They are spread evenly over the slots.
pub(crate) const KEYS: usize = 16;

/// The id of the last write to each key, or 0 if the key is absent.
pub(crate) type Values = [usize; KEYS];

pub(crate) fn slot_of(key: usize) -> u16 {
    key as u16 * (GROUPS / KEYS as u16) * GROUP_SLOTS
}

/// A log, represented by its end and the data that its records produce.
#[derive(Clone, Copy, Default)]
pub(crate) struct Log {
    pub(crate) end: Position,
    pub(crate) values: Values,
    pub(crate) holdings: Option<Holdings>,
}

/// The followers whose acknowledgements count, and how many a commit needs.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) followers: BTreeSet<NodeId>,
    pub(crate) acks: Acks,
}

/// A leader's state in one epoch.
pub(crate) struct Leader {
    pub(crate) epoch: Epoch,
    pub(crate) rule: Rule,
    /// A proposed rule. Commits satisfy both rules until it is agreed.
    pub(crate) proposed: Option<Rule>,
    pub(crate) acked: BTreeMap<NodeId, Lsn>,
    pub(crate) committed: Lsn,
    /// The record, key and id of each write that awaits its reply.
    pub(crate) replies: VecDeque<(Lsn, usize, usize)>,
}

#[derive(Default)]
pub(crate) struct Replica {
    pub(crate) log: Log,
    /// The part of the log that survives a crash.
    pub(crate) written: Log,
    pub(crate) leader: Option<Leader>,
    pub(crate) following: Option<Epoch>,
    pub(crate) fenced: Option<Epoch>,
}

impl Leader {
    /// The highest LSN that a rule allows to commit.
    fn reach(&self, rule: &Rule) -> Lsn {
        let acked = |node| self.acked.get(node).copied().unwrap_or(Lsn::ZERO);
        let mut ends: Vec<Lsn> = rule.followers.iter().map(acked).collect();
        ends.sort_unstable();
        match rule.acks.needed(ends.len()) {
            None => Lsn::ZERO,
            Some(0) => Lsn(u64::MAX),
            Some(needed) => ends[ends.len() - needed],
        }
    }

    /// Proposes a rule that adds the followers that have caught up, if there are any.
    pub(crate) fn propose_rule(&mut self, acks: Acks) -> Option<Rule> {
        let mut rule = Rule { acks, ..self.rule.clone() };
        let caught_up = self.acked.iter().filter(|(_, lsn)| **lsn >= self.committed);
        rule.followers.extend(caught_up.map(|(node, _)| *node));
        let is_safe = self.reach(&rule) >= self.committed.max(Lsn(1));
        let is_due = self.proposed.is_none() && rule != self.rule && is_safe;
        is_due.then(|| self.proposed.insert(rule).clone())
    }
}

impl Replica {
    pub(crate) fn lead(&mut self, epoch: Epoch, rule: Rule) {
        (self.following, self.fenced, self.log.end.epoch) = (None, None, epoch);
        self.append(|_| {});
        let (proposed, acked, replies) = Default::default();
        self.leader = Some(Leader { epoch, rule, proposed, acked, committed: Lsn::ZERO, replies });
    }

    /// Stops leading and following.
    pub(crate) fn stop(&mut self) {
        (self.leader, self.following, self.written) = (None, None, self.log);
    }

    pub(crate) fn append(&mut self, change: impl FnOnce(&mut Log)) -> Lsn {
        change(&mut self.log);
        self.log.end.lsn.0 += 1;
        self.log.end.lsn
    }

    /// Takes a leader's log, and returns the position to acknowledge.
    pub(crate) fn receive(&mut self, log: &Log) -> Option<Position> {
        self.following.filter(|epoch| *epoch == log.end.epoch)?;
        if log.end > self.log.end {
            (self.log, self.written) = (*log, *log);
        }
        Some(self.log.end)
    }

    pub(crate) fn on_acked(&mut self, from: NodeId, end: Position) {
        if let Some(leader) = self.leader.as_mut().filter(|it| it.epoch == end.epoch) {
            let acked = leader.acked.entry(from).or_insert(end.lsn);
            *acked = end.lsn.max(*acked);
        }
    }

    pub(crate) fn commit(&mut self) {
        let written = self.written.end;
        let Some(leader) = self.leader.as_mut().filter(|it| it.epoch == written.epoch) else {
            return;
        };
        let reach = leader.proposed.iter().chain([&leader.rule]).map(|rule| leader.reach(rule));
        leader.committed = reach.fold(written.lsn, Lsn::min).max(leader.committed);
    }

    pub(crate) fn is_committed(&self, lsn: Lsn) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.committed >= lsn)
    }
}
