//! Decides which of a leader and its followers have the right data, and resyncs the others.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;

use super::group::{Follower, Group};
use super::resolve::Counts;
use crate::progress::say;

/// Repairs groups, and counts their nodes.
pub(super) struct GroupRepair {
    pub(super) dry_run: bool,
    /// The id of the node that decides where there is no majority.
    pub(super) preferred: Option<String>,
    pub(super) wait: Duration,
    pub(super) nodes: usize,
    pub(super) counts: Counts,
}

/// The nodes with the right data: a majority, or else those that equal `preferred`. A read replica
/// may have copied its relay's fault, so the majority must also hold without the read replicas.
fn winners(leader: &str, followers: &[Follower], preferred: Option<&str>) -> Vec<String> {
    let verified = followers.iter().filter(|it| it.unverified.is_none());
    let votes = Vec::from_iter(verified.map(|it| (&*it.node, &*it.variant)).chain([(leader, "")]));
    let holders = |variant: &str| {
        Vec::from_iter(votes.iter().filter(|it| it.1 == variant).map(|it| it.0.to_owned()))
    };
    let is_majority = |variant: &str, counts_read_replicas: bool| {
        let counted = followers.iter().filter(|it| counts_read_replicas || !it.is_read_replica);
        let equal = counted.clone().filter(|it| it.unverified.is_none() && it.variant == variant);
        2 * (equal.count() + usize::from(variant.is_empty())) > counted.count() + 1
    };
    let majority = votes.iter().find(|it| is_majority(it.1, true) && is_majority(it.1, false));
    let chosen = majority.or_else(|| votes.iter().find(|it| Some(it.0) == preferred));
    chosen.map(|it| holders(it.1)).unwrap_or_default()
}

fn differing(followers: &[Follower]) -> BTreeSet<String> {
    followers.iter().filter(|it| it.differs_in.is_some()).map(|it| it.node.clone()).collect()
}

impl GroupRepair {
    pub(super) fn run(&mut self, group: &mut Group) -> Result<()> {
        let mut followers = group.compare()?;
        if !differing(&followers).is_empty() {
            followers = self.repair(group, followers)?;
        }
        self.nodes += followers.len() + usize::from(!followers.is_empty());
        for follower in followers {
            let (node, leader) =
                (group.names.label(&follower.node), group.names.label(&group.leader));
            if let Some(place) = follower.differs_in {
                say(&format!("different: {node} and its leader {leader}, first in {place}"));
                self.counts.different += 1;
            } else if let Some(reason) = follower.unverified {
                say(&format!("unverified: {node}: {reason}"));
                self.counts.unverified += 1;
            }
        }
        Ok(())
    }

    /// Repairs as much as it may, and returns the latest comparison.
    fn repair(&mut self, group: &mut Group, mut followers: Vec<Follower>) -> Result<Vec<Follower>> {
        let winners = winners(&group.leader, &followers, self.preferred.as_deref());
        let leader = group.names.label(&group.leader).to_owned();
        if winners.is_empty() {
            say(&format!(
                "no majority among {leader} and its followers; choose with --prefer NODE"
            ));
            return Ok(followers);
        }
        if !winners.contains(&group.leader) {
            let labels = Vec::from_iter(winners.iter().map(|it| group.names.label(it))).join(", ");
            say(&format!("the leader {leader} has the wrong data; the right data is on {labels}"));
            let Some(successor) = winners.iter().find(|it| group.electable.contains(it)) else {
                say("it cannot hand over: make one of those the leader, and run the repair again");
                return Ok(followers);
            };
            if !self.dry_run {
                followers = self.hand_over(group, successor, followers)?;
            }
        }
        let mut wrong = differing(&followers);
        while !self.dry_run && !wrong.is_empty() {
            wrong.iter().try_for_each(|node| group.resync(node, self.wait))?;
            // A read replica loses its link while its relay syncs.
            self.wait_for_verified(group, &followers)?;
            followers = group.compare()?;
            let before = wrong.len();
            let is_equal = |it: &&Follower| it.differs_in.is_none() && it.unverified.is_none();
            for follower in followers.iter().filter(is_equal).filter(|it| wrong.contains(&it.node))
            {
                let node = group.names.label(&follower.node);
                say(&format!(
                    "repaired: {node}, by a full sync; its old files are kept as aside-*"
                ));
                self.counts.repaired += 1;
            }
            // A read replica needs another sync if its relay was repaired after it.
            wrong = &wrong & &differing(&followers);
            if wrong.len() == before {
                break;
            }
        }
        Ok(followers)
    }

    /// Changes the leader, and compares the followers with the new one.
    fn hand_over(
        &self,
        group: &mut Group,
        successor: &str,
        mut followers: Vec<Follower>,
    ) -> Result<Vec<Follower>> {
        followers.retain(|it| it.node != successor);
        followers.push(Follower { node: group.leader.clone(), ..Follower::default() });
        group.hand_over(successor)?;
        say(&format!("handed over to {}", group.names.label(successor)));
        self.wait_for_verified(group, &followers)?;
        group.compare()
    }

    fn wait_for_verified(&self, group: &Group, followers: &[Follower]) -> Result<()> {
        let mut verified = followers.iter().filter(|it| it.unverified.is_none());
        verified.try_for_each(|it| group.wait_for(&it.node, self.wait).map(drop))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preference_counts_only_without_a_majority_of_all_nodes() {
        // The leader is node 0. A follower has its variant, or `?` if it was not compared.
        // `r` marks a read replica.
        for (variants, preferred, expected) in [
            (&["", "x"][..], Some("2"), "10"),
            (&["x", "x"], None, "12"),
            (&["x"], None, ""),
            (&["x"], Some("1"), "1"),
            (&["x", "y"], Some("0"), "0"),
            (&["", "x", "?"], None, ""),
            (&["x", "?"], Some("2"), ""),
            (&["x", "rx"], None, ""),
            (&["x", "rx"], Some("0"), "0"),
            (&["", "x", "rx", "rx"], None, ""),
            (&["rx"], None, ""),
            (&["r", "rx"], None, "10"),
        ] {
            let follower = |(node, variant): (u8, &&str)| Follower {
                node: node.to_string(),
                variant: variant.replace(['?', 'r'], ""),
                is_read_replica: variant.starts_with('r'),
                unverified: (*variant == "?").then(String::new),
                differs_in: None,
            };
            let followers = Vec::from_iter((1..).zip(variants).map(follower));
            assert_eq!(winners("0", &followers, preferred).concat(), expected, "{variants:?}");
        }
    }
}
