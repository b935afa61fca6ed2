//! Switches safely from one commit rule to the next, much like Raft's joint consensus (safety rule
//! 10).
//!
//! The rule changes when an operator sets the policy or forgets a member, a follower catches up, or
//! a member is absent (`absence.rs`). Both rules then apply. Once the committed log satisfies the
//! new rule, its members are persisted, and only then does it apply alone. A new member therefore
//! never counts before it is persisted, and a removal is persisted before fewer acknowledgements
//! are required.

use trefoil_clock::{Lsn, NodeId, SortedSet};

use crate::single_leader::AckPolicy;
use crate::single_leader::commit::{Acked, Rule};

/// The current commit rule and any change in progress.
#[derive(Debug)]
pub(super) struct Rules {
    in_force: Rule,
    /// A different rule that applies in addition to `in_force`.
    next: Option<Change>,
    /// The desired rule, which becomes `next` as soon as possible.
    wanted: Rule,
    /// Absent members that are left out of `wanted` because others are in it.
    spared: SortedSet<NodeId>,
}

#[derive(Debug)]
struct Change {
    rule: Rule,
    /// Its members are being persisted, so it can't be replaced.
    persisting: bool,
}

/// The next step of a rule change.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// There is nothing to do yet.
    Wait,
    /// Persist these members.
    Persist(Vec<NodeId>),
    /// The rule in force has changed, so recompute the watermarks.
    Switched,
}

impl Rules {
    pub(super) fn new(policy: AckPolicy, members: &[NodeId]) -> Rules {
        let members = members.iter().copied().collect();
        let AckPolicy { acks, level, on_lost } = policy;
        let rule = Rule { acks, level, on_lost, members, remote: SortedSet::new() };
        Rules { in_force: rule.clone(), next: None, wanted: rule, spared: SortedSet::new() }
    }

    pub(super) fn in_force(&self) -> &Rule {
        &self.in_force
    }

    /// The rule in force and, during a change, the next one.
    fn applying(&self) -> impl Iterator<Item = &Rule> {
        std::iter::once(&self.in_force).chain(self.next.as_ref().map(|change| &change.rule))
    }

    /// The lowest [`Rule::commit_reach`] of the rules that apply.
    pub(super) fn commit_reach(&self, acked: impl Fn(NodeId) -> Acked) -> Lsn {
        let reaches = self.applying().map(|rule| rule.commit_reach(&acked));
        reaches.min().expect("one rule is in force")
    }

    /// The lowest [`Rule::release_reach`] of the rules that apply.
    pub(super) fn release_reach(&self, acked: impl Fn(NodeId) -> Acked) -> Lsn {
        let reaches = self.applying().map(|rule| rule.release_reach(&acked));
        reaches.min().expect("one rule is in force")
    }

    /// Whether every rule that applies has enough members that are attached.
    pub(super) fn is_met_by(&self, is_attached: impl Fn(NodeId) -> bool) -> bool {
        self.applying().all(|rule| rule.is_met_by(&is_attached))
    }

    /// The desired rule.
    pub(super) fn wanted_rule(&self) -> &Rule {
        &self.wanted
    }

    /// Sets the nodes outside the leader's zone. Returns whether they have changed.
    pub(super) fn set_remote(&mut self, remote: &SortedSet<NodeId>) -> bool {
        let has_changed = self.wanted.remote != *remote;
        let next = self.next.as_mut().map(|change| &mut change.rule);
        for rule in [&mut self.in_force, &mut self.wanted].into_iter().chain(next) {
            rule.remote.clone_from(remote);
        }
        has_changed
    }

    /// Whether the desired rule would count the acknowledgements of `node`.
    pub(super) fn would_count(&self, node: NodeId) -> bool {
        self.wanted.counts(node)
    }

    pub(super) fn want_policy(&mut self, AckPolicy { acks, level, on_lost }: AckPolicy) {
        (self.wanted.acks, self.wanted.level, self.wanted.on_lost) = (acks, level, on_lost);
    }

    pub(super) fn want_member(&mut self, node: NodeId) {
        self.wanted.members.insert(node);
    }

    /// The members of the desired rule.
    pub(super) fn wanted(&self) -> &SortedSet<NodeId> {
        &self.wanted.members
    }

    /// Removes a node from the desired members, and returns whether it was one.
    pub(super) fn want_no_member(&mut self, node: NodeId) -> bool {
        self.spared.remove(&node);
        self.wanted.members.remove(&node)
    }

    /// Removes an absent member, unless the addition of another one is cancelled first.
    pub(super) fn spare_member(&mut self, node: NodeId) {
        self.wanted.members.remove(&node);
        self.spared.insert(node);
    }

    /// Cancels an addition, and the removals that may have relied on it. Returns whether it was
    /// pending.
    fn cancel_addition(&mut self, node: NodeId) -> bool {
        self.next.take_if(|change| change.rule.members.contains(&node));
        let was_wanted = self.wanted.members.remove(&node);
        if was_wanted {
            self.wanted.members.extend(self.spared.intersection(&self.in_force.members));
            self.spared.clear();
        }
        was_wanted
    }

    /// Cancels the pending addition of a node that has disconnected, so that the change does not
    /// wait for it.
    pub(super) fn on_detached(&mut self, node: NodeId) {
        let persisting = self.next.as_ref().is_some_and(|change| change.persisting);
        if !persisting && !self.in_force.members.contains(&node) {
            self.cancel_addition(node);
        }
    }

    /// Cancels the addition of a node that can no longer become a member, because it will never be
    /// persisted.
    pub(super) fn refuse_member(&mut self, node: NodeId) -> bool {
        !self.in_force.members.contains(&node) && self.cancel_addition(node)
    }

    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.in_force.members.contains(&node)
    }

    /// Whether the desired rule is the only one in force.
    pub(super) fn is_settled(&self) -> bool {
        self.next.is_none() && self.wanted == self.in_force
    }

    /// Advances a change as far as possible. `commit` is the highest LSN that this or an earlier
    /// leader may have committed.
    pub(super) fn step(&mut self, commit: Lsn, acked: impl Fn(NodeId) -> Acked) -> Step {
        if self.next.as_ref().is_some_and(|change| change.persisting) {
            return Step::Wait;
        }
        if self.wanted == self.in_force {
            self.next = None;
            return Step::Wait;
        }
        // With an empty electable set, no node that lacks records can be elected, so there is
        // nothing to wait for.
        let satisfied = self.wanted.members.is_empty() || self.wanted.commit_reach(acked) >= commit;
        let persisting = satisfied && self.wanted.members != self.in_force.members;
        if satisfied && !persisting {
            self.next = None;
            self.in_force = self.wanted.clone();
            return Step::Switched;
        }
        self.next = Some(Change { rule: self.wanted.clone(), persisting });
        if persisting {
            Step::Persist(self.wanted.members.iter().copied().collect())
        } else {
            Step::Wait
        }
    }

    /// Completes the change if `members` is the set being persisted, and returns the previous
    /// members.
    pub(super) fn on_persisted(&mut self, members: &[NodeId]) -> Option<SortedSet<NodeId>> {
        let change = self
            .next
            .take_if(|change| change.persisting && change.rule.members.iter().eq(members.iter()))?;
        Some(std::mem::replace(&mut self.in_force, change.rule).members)
    }

    pub(super) fn validate(&self) {
        let change = self.next.as_ref();
        assert!(change.is_none_or(|next| next.rule != self.in_force), "a change changes something");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::single_leader::{AckLevel, Acks, OnLost};

    fn policy(acks: Acks) -> AckPolicy {
        AckPolicy { acks, level: AckLevel::Flushed, on_lost: OnLost::Block }
    }

    fn rules(acks: Acks, members: &[u128]) -> Rules {
        Rules::new(policy(acks), &nodes(members))
    }

    fn nodes(ids: &[u128]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Node n has flushed up to LSN 10n.
    fn acked(node: NodeId) -> Acked {
        let at = Lsn(10 * node.0 as u64);
        Acked { received: at, flushed: at, applied: at }
    }

    #[test]
    fn until_the_commit_satisfies_a_stricter_rule_both_apply() {
        let mut rules = rules(Acks::SemiSync(1), &[1, 2]);
        rules.want_policy(policy(Acks::Sync));
        assert_eq!(rules.step(Lsn(20), acked), Step::Wait);
        assert_eq!(rules.commit_reach(acked), Lsn(10));
        assert_eq!(rules.in_force().acks, Acks::SemiSync(1));
        assert_eq!(rules.step(Lsn(20), |_| acked(NodeId(2))), Step::Switched);
        assert_eq!(rules.in_force().acks, Acks::Sync);
        assert!(rules.is_settled());
    }

    #[test]
    fn a_new_member_counts_only_after_it_is_persisted() {
        let mut rules = rules(Acks::SemiSync(1), &[1]);
        rules.want_member(NodeId(2));
        assert_eq!(rules.step(Lsn(10), acked), Step::Persist(nodes(&[1, 2])));
        assert_eq!(rules.commit_reach(acked), Lsn(10));
        assert_eq!(rules.on_persisted(&nodes(&[1, 3])), None, "this set was not requested");
        assert!(rules.on_persisted(&nodes(&[1, 2])).is_some());
        assert_eq!(rules.commit_reach(acked), Lsn(20));
    }

    #[test]
    fn a_candidate_that_goes_away_is_not_waited_for() {
        let mut rules = rules(Acks::Sync, &[2]);
        rules.want_member(NodeId(1));
        assert_eq!(rules.step(Lsn(20), acked), Step::Wait);
        assert_eq!(rules.commit_reach(acked), Lsn(10));
        rules.on_detached(NodeId(1));
        assert_eq!(rules.commit_reach(acked), Lsn(20));
        assert_eq!(rules.step(Lsn(20), acked), Step::Wait);
        assert!(rules.is_settled());
    }

    #[test]
    fn a_candidate_that_cannot_be_persisted_is_not_waited_for() {
        let mut rules = rules(Acks::Sync, &[2]);
        rules.want_member(NodeId(1));
        assert_eq!(rules.step(Lsn(10), acked), Step::Persist(nodes(&[1, 2])));
        assert!(!rules.refuse_member(NodeId(2)), "the node is already a member");
        assert!(rules.refuse_member(NodeId(1)));
        assert_eq!((rules.commit_reach(acked), rules.is_settled()), (Lsn(20), true));
    }

    #[test]
    fn the_last_member_can_be_forgotten_and_then_nothing_commits() {
        let mut rules = rules(Acks::Sync, &[1]);
        assert!(rules.want_no_member(NodeId(1)));
        assert_eq!(rules.step(Lsn(50), acked), Step::Persist(vec![]));
        assert!(rules.on_persisted(&[]).is_some());
        assert_eq!(rules.commit_reach(acked), Lsn::ZERO);
    }

    #[test]
    fn a_change_requested_while_members_are_being_persisted_is_applied_afterwards() {
        let mut rules = rules(Acks::SemiSync(1), &[2]);
        rules.want_member(NodeId(3));
        assert_eq!(rules.step(Lsn(20), acked), Step::Persist(nodes(&[2, 3])));
        rules.want_policy(policy(Acks::Async));
        assert_eq!(rules.step(Lsn(20), acked), Step::Wait);
        assert!(rules.on_persisted(&nodes(&[2, 3])).is_some());
        assert_eq!(rules.step(Lsn(20), acked), Step::Switched);
    }

    #[test]
    fn members_stay_if_their_replacement_disconnects_first() {
        let mut rules = rules(Acks::SemiSync(1), &[1, 2]);
        rules.want_member(NodeId(3));
        [1, 2].into_iter().for_each(|node| rules.spare_member(NodeId(node)));
        rules.on_detached(NodeId(3));
        assert!(rules.is_settled());
    }
}
