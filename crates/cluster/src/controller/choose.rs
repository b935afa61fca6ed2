//! Chooses the next leader, as a pure function of the electable nodes' reports (rule 9).
//!
//! **Quorum intersection.** A commit needs the leader and `k` other members of the electable set
//! `E`, so any `|E| - k` members of `E` include one that has a given committed record. As in Raft's
//! election restriction, a log whose last position is at least as high as that member's also has
//! the record. A candidate whose log ends no earlier than those of `|E| - k` reporters, possibly
//! including itself, therefore has every committed record.
//!
//! A report counts towards that quorum only if its sender is:
//! * *fenced*: it accepts no more records of the revoked epoch, so it cannot contribute to a later
//!   commit. The caller passes no other reports.
//! * *intact*: it still has all records that it acknowledged. A node that may have lost unsynced
//!   records in a power failure can be elected, but only on the evidence of others.
//!
//! A node that is loading a snapshot cannot be elected. Its report still counts, because the
//! snapshot starts no earlier than its log ended. If all of `E` have reported and too few are
//! intact, no more evidence can arrive, and the most advanced node is elected with a warning.
//!
//! **The old leader's end.** A leader commits only records that it has. If it has resigned cleanly,
//! or reports with an intact log, any log that reaches its end is complete, however few nodes have
//! reported.
//!
//! **Without acknowledgements** (`async`, or a degraded leader), `k` is 0 and only all of `E` prove
//! anything. The most advanced reporter is elected once all followers have reported, or after a
//! timeout once half of them have. That half only limits the likely loss, and guarantees nothing.
//! `max-loss` requires all followers: the leader bounds the lag of its *best* follower (rule 8),
//! which is known only then. The candidate may lag further, for example if the best follower is in
//! another region. The leader's last reported end is a second check.

use std::collections::BTreeMap;

use trefoil_clock::{NodeId, Position};

use super::Lack;
use crate::state::{ControlState, MemberKind, Place, Shard};

/// The report of an electable node that has fenced the revoked epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ballot {
    /// The generation of the reporting process.
    pub(super) generation: u64,
    /// The end of its log.
    pub(super) end: Position,
    /// It has every record up to `end`.
    pub(super) whole: bool,
    /// It still has every record that it has acknowledged.
    pub(super) intact: bool,
    /// Its disk and event loop are healthy.
    pub(super) healthy: bool,
    /// The report is recent, so the node is probably still up.
    pub(super) present: bool,
}

/// The requested successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    /// Any eligible node.
    Anybody,
    /// This node, unless another has a more advanced log.
    Rather(NodeId),
    /// This node or none. It may be in another region.
    Only(NodeId),
}

/// The inputs of an election besides the reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Terms {
    pub(super) wanted: Wanted,
    /// An operator accepts the loss of writes, and a leader in another region.
    pub(super) forced: bool,
    /// A leader that has just resigned because it cannot lead.
    pub(super) excluded: Option<NodeId>,
    /// The end of the old leader's log, if it resigned cleanly.
    pub(super) final_end: Option<Position>,
    /// The highest log end that the old leader is known to have had.
    pub(super) leader_end: Position,
    pub(super) max_loss: Option<u64>,
    /// The timeout for further reports under `async` has passed.
    pub(super) waited: bool,
    /// The Raft leader. It loses ties, so that one failure does not remove both kinds of leader.
    pub(super) controller: NodeId,
}

/// The result of an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Choice {
    /// This node provably has every acknowledged write.
    Elect(NodeId),
    /// This node is the best available, and may lack acknowledged writes.
    ElectLacking(NodeId),
    /// No node can be elected yet.
    Nobody(Lack),
}

/// Returns the best eligible node that provably has every acknowledged write. If there is none,
/// decides whether a loss is acceptable.
pub(super) fn choose(
    state: &ControlState,
    shard: &Shard,
    ballots: &BTreeMap<NodeId, Ballot>,
    terms: &Terms,
) -> Choice {
    let election = Election { state, shard, ballots, terms };
    let mut fit: Vec<NodeId> = election.reporters().filter(|&node| election.is_fit(node)).collect();
    fit.sort_by_key(|&node| std::cmp::Reverse(election.rank(node)));
    if let Some(&node) = fit.iter().find(|&&node| election.holds_all(node)) {
        return Choice::Elect(node);
    }
    match fit.first() {
        Some(&best) if terms.forced => Choice::ElectLacking(best),
        Some(&best) => election.settle_for(best),
        None => Choice::Nobody(election.nobody()),
    }
}

/// A lower bound on the records that a log ending at `end` lacks of one ending at `leader_end`.
pub(super) fn lacks(leader_end: Position, end: Position) -> u64 {
    if end >= leader_end { 0 } else { leader_end.lsn.0.saturating_sub(end.lsn.0) }
}

/// An upper bound on the same. If the epochs differ, the fork point is unknown, and every record
/// may be missing.
fn may_lack(leader_end: Position, end: Position) -> u64 {
    let is_comparable = end >= leader_end || end.epoch == leader_end.epoch;
    if is_comparable { lacks(leader_end, end) } else { leader_end.lsn.0 }
}

struct Election<'a> {
    state: &'a ControlState,
    shard: &'a Shard,
    ballots: &'a BTreeMap<NodeId, Ballot>,
    terms: &'a Terms,
}

impl Election<'_> {
    /// The reporters that have complete data, and so could lead.
    fn reporters(&self) -> impl Iterator<Item = NodeId> + '_ {
        let counts = |node: &&NodeId| self.ballots.get(node).is_some_and(|ballot| ballot.whole);
        self.shard.electable.iter().filter(counts).copied()
    }

    /// Whether policy and liveness allow `node` to lead, regardless of its log's end.
    fn is_fit(&self, node: NodeId) -> bool {
        let is_data = |kind| kind == MemberKind::Data;
        self.ballots[&node].present
            && self.terms.excluded != Some(node)
            && self.state.members.get(&node).is_some_and(|member| is_data(member.kind))
            && (self.is_near(node) || self.is_asked(node) || self.terms.forced)
            && !matches!(self.terms.wanted, Wanted::Only(only) if only != node)
    }

    fn is_asked(&self, node: NodeId) -> bool {
        matches!(self.terms.wanted, Wanted::Only(asked) | Wanted::Rather(asked) if asked == node)
    }

    fn place(&self, node: NodeId) -> Option<&Place> {
        self.state.members.get(&node).map(|member| &member.place)
    }

    /// Whether `node` is in the old leader's region.
    fn is_near(&self, node: NodeId) -> bool {
        let region = |node| self.place(node).map(|place| &place.region);
        region(node) == region(self.shard.leader)
    }

    /// Orders candidates; the greatest wins. The log's end comes before all preferences.
    fn rank(&self, node: NodeId) -> impl Ord {
        let ballot = self.ballots[&node];
        (
            ballot.end,
            self.is_asked(node),
            self.is_near(node),
            ballot.healthy,
            node != self.shard.leader,
            node != self.terms.controller,
            self.place(node) == self.place(self.shard.leader),
            std::cmp::Reverse(node),
        )
    }

    /// Whether `node` provably has every acknowledged write.
    fn holds_all(&self, node: NodeId) -> bool {
        let end = self.ballots[&node].end;
        let behind = self.witnesses().filter(|other| self.ballots[other].end <= end).count();
        let all = self.terms.final_end.into_iter().chain(self.old_leader_end()).min();
        behind >= self.shard.reports_needed() || all.is_some_and(|all| all <= end)
    }

    /// The reporters that count towards the election quorum.
    fn witnesses(&self) -> impl Iterator<Item = NodeId> + '_ {
        let counts = |node: &&NodeId| self.ballots.get(node).is_some_and(|ballot| ballot.intact);
        self.shard.electable.iter().filter(counts).copied()
    }

    /// All electable nodes that have reported.
    fn heard(&self) -> impl Iterator<Item = NodeId> + '_ {
        let heard = |node: &&NodeId| self.ballots.contains_key(node);
        self.shard.electable.iter().filter(heard).copied()
    }

    /// The end of the old leader's log, if it has reported and is intact: it committed no record
    /// that it did not have. An end in an earlier epoch is not used, because the leader then never
    /// started this one.
    fn old_leader_end(&self) -> Option<Position> {
        let old = self.witnesses().find(|&node| node == self.shard.leader)?;
        Some(self.ballots[&old].end).filter(|end| end.epoch == self.shard.epoch)
    }

    /// Whether all electable nodes have reported, and none is ahead of `node`.
    fn is_last_of_all(&self, node: NodeId) -> bool {
        let end = self.ballots[&node].end;
        self.heard().count() == self.shard.electable.len()
            && self.heard().all(|other| self.ballots[&other].end <= end)
    }

    /// Whether commits needed no acknowledgement from a follower.
    fn is_unacknowledged(&self) -> bool {
        let followers = self.shard.electable.len().saturating_sub(1);
        self.shard.acks.needed(followers) == Some(0)
    }

    /// Decides whether to elect `best`, the most advanced eligible node, although no node provably
    /// has every acknowledged write.
    fn settle_for(&self, best: NodeId) -> Choice {
        let (have, need) = (self.heard().count(), self.shard.reports_needed());
        if !self.is_unacknowledged() {
            let certain = self.witnesses().count();
            return match (have >= need, certain >= need) {
                (false, _) => Choice::Nobody(Lack::Reports { have, need }),
                (true, true) => Choice::Nobody(Lack::Behind),
                (true, false) if self.is_last_of_all(best) => Choice::ElectLacking(best),
                (true, false) => Choice::Nobody(Lack::Doubtful { have: certain, need }),
            };
        }
        let others = || self.shard.electable.iter().filter(|&&node| node != self.shard.leader);
        let heard = others().filter(|node| self.ballots.contains_key(node)).count();
        let all = others().count();
        let enough = heard == all
            || (self.terms.max_loss.is_none() && self.terms.waited && 2 * heard >= all);
        if !enough || (heard == 0 && all > 0) {
            let need = if self.terms.max_loss.is_some() { all } else { all.div_ceil(2) };
            return Choice::Nobody(Lack::Reports { have: heard, need });
        }
        let Some(allowed) = self.terms.max_loss else { return Choice::ElectLacking(best) };
        match self.may_lack(best, allowed) {
            lacks if lacks > allowed => Choice::Nobody(Lack::MaxLoss { lacks, allowed }),
            _ => Choice::ElectLacking(best),
        }
    }

    /// An upper bound on the records lost by electing `best`.
    ///
    /// A leader that is silent or not intact may have acknowledged `allowed` records more than its
    /// best follower has, even beyond its last reported end. If `best` never followed this leader,
    /// the leader may also have acknowledged `allowed` records beyond the log that it started with.
    fn may_lack(&self, best: NodeId, allowed: u64) -> u64 {
        let (old, end) = (self.shard.leader, self.ballots[&best].end);
        let knows = self.witnesses().any(|node| node == old);
        let others = self.heard().filter(|&node| node != old && !knows);
        let behind = others.map(|node| may_lack(self.ballots[&node].end, end)).max().unwrap_or(0);
        let known = may_lack(self.terms.leader_end, end);
        let followed = knows || end.epoch == self.shard.epoch;
        let behind = if followed { behind } else { behind.max(known) };
        let unheard = if behind > 0 { behind.saturating_add(allowed) } else { 0 };
        unheard.max(known)
    }

    /// Explains why no node is eligible.
    fn nobody(&self) -> Lack {
        let (have, need) = (self.reporters().count(), self.shard.reports_needed());
        if let Wanted::Only(asked) = self.terms.wanted {
            return Lack::Asked(asked);
        }
        let far = |node: NodeId| self.ballots[&node].present && !self.is_near(node);
        if have < need && !self.is_unacknowledged() {
            Lack::Reports { have, need }
        } else if self.reporters().any(far) {
            Lack::OtherRegion
        } else {
            Lack::NoCandidate
        }
    }
}

#[cfg(test)]
mod tests;
