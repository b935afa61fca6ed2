//! Computes the commit position from the followers' acknowledgements.
//!
//! `leader/receive.rs` validates the acknowledgements, and `leader/members.rs` switches between
//! commit rules.

use trefoil_clock::{Lsn, NodeId, SortedSet};

use crate::single_leader::policy::{AckLevel, Acks, OnLost};

/// An LSN above every record, meaning no limit.
pub(crate) const UNLIMITED: Lsn = Lsn(u64::MAX);

/// How far a record must get in the leader's own log before it can commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LocalRule {
    /// Written to the operating system.
    Appended,
    /// Synced to disk (`fsync always`).
    Durable,
}

/// The positions that a node has acknowledged in the current epoch.
///
/// Invariant: `flushed` and `applied` are at most `received`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Acked {
    pub(crate) received: Lsn,
    pub(crate) flushed: Lsn,
    pub(crate) applied: Lsn,
}

/// A commit rule: how many of which members must acknowledge, and at what level.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Rule {
    pub(crate) acks: Acks,
    pub(crate) level: AckLevel,
    pub(crate) on_lost: OnLost,
    pub(crate) members: SortedSet<NodeId>,
    /// The nodes outside the leader's zone.
    pub(crate) remote: SortedSet<NodeId>,
}

impl Rule {
    /// Acknowledgements needed, see [`Acks::needed`].
    pub(crate) fn needed(&self) -> Option<usize> {
        match self.is_degraded() {
            // Every electable node then has every commit, so any election quorum is safe.
            true => Some(self.members.len()),
            false => self.acks.needed(self.counted().count()),
        }
    }

    /// Whether the members are too few for `acks`, and commits go on with those that there are.
    pub(crate) fn is_degraded(&self) -> bool {
        let counted = || self.members.iter().filter(|node| self.counts(**node)).count();
        self.on_lost == OnLost::Degrade && self.acks.needed(counted()).is_none()
    }

    /// The members whose acknowledgements count.
    pub(crate) fn counted(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_degraded = self.is_degraded();
        self.members.iter().copied().filter(move |node| is_degraded || self.counts(*node))
    }

    /// Whether the members that are `present` can acknowledge a write.
    pub(crate) fn is_met_by(&self, is_present: impl Fn(NodeId) -> bool) -> bool {
        let present = self.counted().filter(|node| is_present(*node)).count();
        self.needed().is_some_and(|needed| present >= needed)
    }

    /// Whether the acknowledgements of `node` count, if it is a member.
    pub(crate) fn counts(&self, node: NodeId) -> bool {
        self.acks != Acks::CrossZone || self.remote.contains(&node)
    }

    /// The highest LSN that the members' acknowledgements allow to commit.
    pub(crate) fn commit_reach(&self, acked: impl Fn(NodeId) -> Acked) -> Lsn {
        self.reach(|node| match self.level {
            AckLevel::Received => acked(node).received,
            AckLevel::Flushed | AckLevel::Applied => acked(node).flushed,
        })
    }

    /// The highest LSN whose reply the members' acknowledgements allow, once it is committed.
    pub(crate) fn release_reach(&self, acked: impl Fn(NodeId) -> Acked) -> Lsn {
        match self.level {
            AckLevel::Received | AckLevel::Flushed => UNLIMITED,
            AckLevel::Applied => self.reach(|node| acked(node).applied),
        }
    }

    fn reach(&self, ack: impl Fn(NodeId) -> Lsn) -> Lsn {
        match self.needed() {
            None => Lsn::ZERO,
            Some(0) => UNLIMITED,
            Some(needed) => kth_highest(self.counted().map(ack), needed),
        }
    }
}

/// The highest LSN that at least `k` of the acknowledgements cover.
fn kth_highest(acks: impl Iterator<Item = Lsn>, k: usize) -> Lsn {
    let mut acks: Vec<Lsn> = acks.collect();
    acks.sort_unstable_by(|a, b| b.cmp(a));
    acks.get(k - 1).copied().unwrap_or(Lsn::ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(acks: Acks, level: AckLevel, members: u128) -> Rule {
        Rule {
            acks,
            level,
            on_lost: OnLost::Block,
            members: (1..=members).map(NodeId).collect(),
            remote: [NodeId(1)].into(),
        }
    }

    /// Node n has received up to LSN 30n, flushed up to 20n and applied up to 10n.
    fn acked(node: NodeId) -> Acked {
        let at = |factor: u64| Lsn(factor * node.0 as u64);
        Acked { received: at(30), flushed: at(20), applied: at(10) }
    }

    #[test]
    fn each_policy_has_the_expected_quorum_sizes() {
        // Columns: policy, members, acknowledgements needed to commit, reports needed to lead.
        let cases = [
            (Acks::Async, 0, Some(0), 0),
            (Acks::Async, 3, Some(0), 3),
            (Acks::SemiSync(1), 0, None, 0),
            (Acks::SemiSync(1), 1, Some(1), 1),
            (Acks::SemiSync(1), 2, Some(1), 2),
            (Acks::SemiSync(2), 2, Some(2), 1),
            (Acks::SemiSync(2), 3, Some(2), 2),
            (Acks::SemiSync(3), 2, None, 2),
            (Acks::Sync, 0, None, 0),
            (Acks::Sync, 1, Some(1), 1),
            (Acks::Sync, 3, Some(3), 1),
        ];
        for (acks, members, needed, reports) in cases {
            assert_eq!(acks.needed(members), needed, "{acks:?} of {members}");
            assert_eq!(acks.reports_needed(members), reports, "{acks:?} of {members}");
        }
    }

    #[test]
    fn every_election_quorum_intersects_every_write_quorum() {
        for members in 1..=5_usize {
            for k in 1..=members {
                let acks = Acks::SemiSync(u32::try_from(k).expect("five fits"));
                assert!(k + acks.reports_needed(members) > members);
            }
        }
    }

    #[test]
    fn a_commit_reaches_as_far_as_k_members_acknowledged() {
        let reach = |acks| rule(acks, AckLevel::Received, 3).commit_reach(acked);
        assert_eq!(reach(Acks::Async), UNLIMITED);
        assert_eq!(reach(Acks::SemiSync(1)), Lsn(90));
        assert_eq!(reach(Acks::SemiSync(2)), Lsn(60));
        assert_eq!(reach(Acks::Sync), Lsn(30));
        assert_eq!(reach(Acks::CrossZone), Lsn(30), "only the slowest is in another zone");
        assert_eq!(reach(Acks::SemiSync(4)), Lsn::ZERO);
    }

    #[test]
    fn too_few_members_commit_nothing_unless_the_rule_degrades_to_all_of_them() {
        for (acks, members, degraded) in [
            (Acks::Sync, 0, UNLIMITED),
            (Acks::SemiSync(1), 0, UNLIMITED),
            (Acks::SemiSync(3), 2, Lsn(30)),
            (Acks::CrossZone, 2, Lsn(30)),
        ] {
            let rule = Rule { remote: SortedSet::new(), ..rule(acks, AckLevel::Received, members) };
            assert_eq!(rule.commit_reach(acked), Lsn::ZERO);
            assert_eq!(Rule { on_lost: OnLost::Degrade, ..rule }.commit_reach(acked), degraded);
        }
    }

    #[test]
    fn level_applied_commits_by_flushed_and_releases_by_applied() {
        let rule = rule(Acks::SemiSync(1), AckLevel::Applied, 2);
        assert_eq!((rule.commit_reach(acked), rule.release_reach(acked)), (Lsn(40), Lsn(20)));
    }
}
