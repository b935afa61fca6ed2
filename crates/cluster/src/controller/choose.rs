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
//! **Without acknowledgements** (`async`), `k` is 0 and only all of `E` prove
//! anything. The most advanced reporter is elected once all followers have reported, or after a
//! timeout once half of them have. That half only limits the likely loss, and guarantees nothing.
//! `max-loss` requires all followers: the leader bounds the lag of its *best* follower (rule 8),
//! which is known only then. The candidate may lag further, for example if the best follower is in
//! another region. The leader's last reported end is a second check.
//!
//! These rules assume that a follower only lags. One that is not intact and has no record of the
//! revoked epoch may have lost much older records: it empties its log before a full sync if its
//! history has diverged. It is elected only if it has all records of an intact node, or once all of
//! `E` have reported.
//!
//! **Zones.** Under `cross-zone` a committed record is in two zones, so the quorum is any set that
//! lacks the nodes of at most one zone.
//!
//! **Placement** orders the nodes that the rules above accept. If one of them is better placed but
//! lags, the chosen node is an interim leader and hands over to that [`successor`].

use trefoil_clock::{NodeId, Position, SortedMap};
use trefoil_replication::single_leader::Acks;

use super::ElectionBlocker;
use crate::state::{ControlState, MemberKind, Preference, Shard};

/// The report of an electable node that has fenced the revoked epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FencedReport {
    /// The generation of the reporting process.
    pub(super) generation: u64,
    /// The end of its log.
    pub(super) end: Position,
    /// It has every record up to `end`.
    pub(super) whole: bool,
    /// It still has every record that it has acknowledged.
    pub(super) intact: bool,
    /// Its disk and event loop are healthy, and it was not stranded as a leader recently.
    pub(super) healthy: bool,
    /// The report is recent, so the node is probably still up.
    pub(super) present: bool,
}

/// The requested successor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    /// Any eligible node.
    Any,
    /// This node, unless another has a more advanced log.
    Prefer(NodeId),
    /// This node or none. It may be in another region.
    Only(NodeId),
}

/// The inputs of an election besides the reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ElectionRules {
    pub(super) wanted: Wanted,
    /// An operator accepts the loss of writes, and a leader in any place.
    pub(super) forced: bool,
    /// The old leader was an interim one. Any other may continue wherever it is placed.
    pub(super) was_interim: bool,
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
    Nobody(ElectionBlocker),
}

/// Returns the best eligible node that provably has every acknowledged write. If there is none,
/// decides whether a loss is acceptable.
pub(super) fn choose(
    state: &ControlState,
    shard: &Shard,
    reports: &SortedMap<NodeId, FencedReport>,
    rules: &ElectionRules,
) -> Choice {
    let election = Election { state, shard, reports, rules };
    let mut eligible: Vec<NodeId> =
        election.complete_reporters().filter(|&node| election.is_eligible(node)).collect();
    eligible.sort_by_key(|&node| std::cmp::Reverse(election.rank(node)));
    // A stuck node may have more records than the others, none of them acknowledged.
    // The same goes for a leader that an operator has deposed by force.
    let is_stuck = |node: &&NodeId| {
        let is_deposed = rules.forced && **node == shard.leader;
        (is_deposed || !reports[*node].healthy) && !election.is_requested(**node)
    };
    let best_placed = eligible.iter().map(|node| state.preference(*node)).min();
    let order = |node: &&NodeId| {
        let preference = (!election.is_requested(**node)).then(|| state.preference(**node));
        (!election.is_placed(**node), is_stuck(node), preference.or(best_placed))
    };
    let complete = eligible.iter().filter(|&&node| election.has_all_writes(node));
    let choice = match (complete.min_by_key(order), eligible.first()) {
        (Some(&node), _) => Choice::Elect(node),
        (None, Some(&best)) if rules.forced => Choice::ElectLacking(best),
        (None, Some(&best)) => election.choose_with_loss(best),
        (None, None) => Choice::Nobody(election.blocker()),
    };
    match choice {
        Choice::Elect(node) | Choice::ElectLacking(node) if !election.is_placed(node) => {
            Choice::Nobody(ElectionBlocker::Placement)
        }
        choice => choice,
    }
}

/// The better placed node to which `chosen` should hand over, if there is one.
pub(super) fn successor(
    state: &ControlState,
    shard: &Shard,
    reports: &SortedMap<NodeId, FencedReport>,
    rules: &ElectionRules,
    chosen: NodeId,
) -> Option<NodeId> {
    Election { state, shard, reports, rules }.successor(chosen)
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
    reports: &'a SortedMap<NodeId, FencedReport>,
    rules: &'a ElectionRules,
}

impl Election<'_> {
    /// The reporters that have complete data, and so could lead.
    fn complete_reporters(&self) -> impl Iterator<Item = NodeId> + '_ {
        let counts = |node: &&NodeId| self.reports.get(node).is_some_and(|report| report.whole);
        self.shard.electable.iter().filter(counts).copied()
    }

    /// Whether policy and liveness allow `node` to lead, regardless of its log's end.
    fn is_eligible(&self, node: NodeId) -> bool {
        let is_data = |kind| kind == MemberKind::Data;
        self.reports[&node].present
            && self.rules.excluded != Some(node)
            && self.state.members.get(&node).is_some_and(|member| is_data(member.kind))
            && (self.is_in_region(node) || self.is_requested(node) || self.rules.forced)
            && !matches!(self.rules.wanted, Wanted::Only(only) if only != node)
    }

    fn is_requested(&self, node: NodeId) -> bool {
        matches!(self.rules.wanted, Wanted::Only(asked) | Wanted::Prefer(asked) if asked == node)
    }

    fn is_in_region(&self, node: NodeId) -> bool {
        self.state.is_in_region_of(self.shard.leader, node)
    }

    /// Whether electing `node` leads to a leader that the placement policies or an operator allow.
    fn is_placed(&self, node: NodeId) -> bool {
        self.state.preference(node) != Preference::Barred
            || self.is_requested(node)
            || self.rules.forced
            || (node == self.shard.leader && !self.rules.was_interim)
            || self.successor(node).is_some()
    }

    fn successor(&self, chosen: NodeId) -> Option<NodeId> {
        let is_better = |node: &NodeId| {
            self.is_eligible(*node)
                && self.reports[node].healthy
                && self.state.may_succeed(chosen, *node)
                && self.state.preference(*node) < self.state.preference(chosen)
        };
        let better = self.complete_reporters().filter(is_better);
        better
            .min_by_key(|node| self.state.preference(*node))
            .filter(|_| !self.is_requested(chosen))
    }

    /// Orders candidates; the greatest wins. The log's end comes before all preferences.
    fn rank(&self, node: NodeId) -> impl Ord {
        let report = self.reports[&node];
        (
            report.end,
            self.is_requested(node),
            self.is_in_region(node),
            report.healthy,
            std::cmp::Reverse(self.state.preference(node)),
            node != self.shard.leader,
            node != self.rules.controller,
            self.state.location(node) == self.state.location(self.shard.leader),
            std::cmp::Reverse(node),
        )
    }

    /// Whether `node` provably has every acknowledged write.
    fn has_all_writes(&self, node: NodeId) -> bool {
        let end = self.reports[&node].end;
        let complete_end = self.rules.final_end.into_iter().chain(self.old_leader_end()).min();
        self.has_quorum(|other| other.intact && other.end <= end)
            || complete_end.is_some_and(|complete| complete <= end)
    }

    /// Whether the reports that count are an election quorum.
    fn has_quorum(&self, counts: impl Fn(&FencedReport) -> bool) -> bool {
        let reported = |node| self.reports.get(&node).is_some_and(&counts);
        self.state.is_election_quorum(self.shard, reported)
    }

    /// The blocker of an election with only `have` reports.
    fn too_few(&self, have: usize) -> ElectionBlocker {
        match self.shard.acks {
            Acks::CrossZone => ElectionBlocker::Zones,
            _ => ElectionBlocker::Reports { have, need: self.shard.reports_needed() },
        }
    }

    /// The reporters that count towards the election quorum.
    fn intact_reporters(&self) -> impl Iterator<Item = NodeId> + '_ {
        let counts = |node: &&NodeId| self.reports.get(node).is_some_and(|report| report.intact);
        self.shard.electable.iter().filter(counts).copied()
    }

    /// All electable nodes that have reported.
    fn reporters(&self) -> impl Iterator<Item = NodeId> + '_ {
        let has_reported = |node: &&NodeId| self.reports.contains_key(node);
        self.shard.electable.iter().filter(has_reported).copied()
    }

    /// The end of the old leader's log, if it has reported and is intact: it committed no record
    /// that it did not have. An end in an earlier epoch is not used, because the leader then never
    /// started this one.
    fn old_leader_end(&self) -> Option<Position> {
        let old = self.intact_reporters().find(|&node| node == self.shard.leader)?;
        Some(self.reports[&old].end).filter(|end| end.epoch == self.shard.epoch)
    }

    /// Whether all electable nodes have reported, and none is ahead of `node`.
    fn is_most_advanced_of_all(&self, node: NodeId) -> bool {
        let end = self.reports[&node].end;
        self.reporters().count() == self.shard.electable.len()
            && self.reporters().all(|other| self.reports[&other].end <= end)
    }

    /// Whether commits needed no acknowledgement from a follower.
    fn is_async(&self) -> bool {
        let followers = self.shard.electable.len().saturating_sub(1);
        self.shard.acks.needed(followers) == Some(0)
    }

    /// Decides whether to elect `best`, the most advanced eligible node, although no node provably
    /// has every acknowledged write.
    fn choose_with_loss(&self, best: NodeId) -> Choice {
        let (have, need) = (self.reporters().count(), self.shard.reports_needed());
        if !self.is_async() {
            let intact = self.intact_reporters().count();
            return match (self.has_quorum(|_| true), self.has_quorum(|it| it.intact)) {
                (false, _) => Choice::Nobody(self.too_few(have)),
                (true, true) => Choice::Nobody(ElectionBlocker::Behind),
                (true, false) if self.is_most_advanced_of_all(best) => Choice::ElectLacking(best),
                (true, false) => Choice::Nobody(ElectionBlocker::Doubtful { have: intact, need }),
            };
        }
        let others = || self.shard.electable.iter().filter(|&&node| node != self.shard.leader);
        let reported = others().filter(|node| self.reports.contains_key(node)).count();
        let all = others().count();
        let enough = reported == all
            || (self.rules.max_loss.is_none() && self.rules.waited && 2 * reported >= all);
        if !enough || (reported == 0 && all > 0) {
            let need = if self.rules.max_loss.is_some() { all } else { all.div_ceil(2) };
            return Choice::Nobody(ElectionBlocker::Reports { have: reported, need });
        }
        let end = self.reports[&best].end;
        let is_proven = self.is_most_advanced_of_all(best)
            || self.intact_reporters().any(|other| self.reports[&other].end <= end);
        if end.epoch < self.shard.epoch && !is_proven {
            let have = self.intact_reporters().count();
            return Choice::Nobody(ElectionBlocker::Doubtful { have, need });
        }
        let Some(allowed) = self.rules.max_loss else { return Choice::ElectLacking(best) };
        match self.may_lack(best, allowed) {
            lacks if lacks > allowed => Choice::Nobody(ElectionBlocker::MaxLoss { lacks, allowed }),
            _ => Choice::ElectLacking(best),
        }
    }

    /// An upper bound on the records lost by electing `best`.
    ///
    /// A leader that is silent or not intact may have acknowledged `allowed` records more than its
    /// best follower has, even beyond its last reported end. If `best` never followed this leader,
    /// the leader may also have acknowledged `allowed` records beyond the log that it started with.
    fn may_lack(&self, best: NodeId, allowed: u64) -> u64 {
        let (old, end) = (self.shard.leader, self.reports[&best].end);
        let is_leader_intact = self.intact_reporters().any(|node| node == old);
        if is_leader_intact && self.reports[&old].end <= end {
            // Any further records of earlier leaders were given up when `old` was elected.
            return 0;
        }
        let others = self.reporters().filter(|&node| node != old && !is_leader_intact);
        let lag = others.map(|node| may_lack(self.reports[&node].end, end)).max().unwrap_or(0);
        let known = may_lack(self.rules.leader_end, end);
        let followed = is_leader_intact || end.epoch == self.shard.epoch;
        let lag = if followed { lag } else { lag.max(known) };
        let unreported = if lag > 0 { lag.saturating_add(allowed) } else { 0 };
        unreported.max(known)
    }

    /// Explains why no node is eligible.
    fn blocker(&self) -> ElectionBlocker {
        if let Wanted::Only(asked) = self.rules.wanted {
            return ElectionBlocker::Asked(asked);
        }
        let far = |node: NodeId| self.reports[&node].present && !self.is_in_region(node);
        if !self.has_quorum(|it| it.whole) && !self.is_async() {
            self.too_few(self.complete_reporters().count())
        } else if self.complete_reporters().any(far) {
            ElectionBlocker::OtherRegion
        } else {
            ElectionBlocker::NoCandidate
        }
    }
}

#[cfg(test)]
mod tests;
