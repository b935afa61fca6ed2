//! Manual failover, as an operator would do it: promote the most advanced follower, and point the
//! other nodes at it.

use std::time::Duration;

use anyhow::{Context, Result};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;

use super::nodes::Nodes;
use crate::cluster::Acks;
use crate::wait::wait_until;

/// How long a promotion may take.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The part that each follower plays in a failover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Plan {
    /// The most advanced of these becomes the leader. They intersect every set of followers that
    /// may have acknowledged a write (rule 9).
    pub(super) candidates: Vec<usize>,
    /// The followers that are killed with the leader. The durability guarantee must still hold.
    pub(super) lost: Vec<usize>,
}

impl Plan {
    /// Randomly chooses the followers to kill. `members` are the followers whose acknowledgements
    /// count, according to the leader.
    pub(super) fn draw(
        acks: Acks,
        followers: &[usize],
        members: &[usize],
        rng: &mut SmallRng,
    ) -> Plan {
        let mut members = members.to_vec();
        members.shuffle(rng);
        let lost = match acks {
            // `async` guarantees nothing, so any follower may lead next. The writes that it lacks
            // are lost and archived.
            Acks::Async => {
                let anyone = vec![followers[rng.random_range(0..followers.len())]];
                let all = followers.to_vec();
                let candidates = if rng.random_bool(0.3) { anyone } else { all };
                return Plan { candidates, lost: Vec::new() };
            }
            Acks::SemiSync(count) => (count - 1).min(members.len().saturating_sub(1)),
            Acks::Sync => members.len().saturating_sub(1),
        };
        let lost = members.split_off(members.len() - lost);
        if members.is_empty() {
            Plan { candidates: followers.to_vec(), lost }
        } else {
            Plan { candidates: members, lost }
        }
    }
}

/// Asks the leader, which must still be running, for the followers whose acknowledgements count.
pub(super) fn members(nodes: &Nodes) -> Result<Vec<usize>> {
    let listed = format!("{:?}", nodes.cluster.ask(nodes.leader(), &["REPLICATION", "MEMBERS"])?);
    let mut members = Vec::new();
    for follower in nodes.followers() {
        if listed.contains(&nodes.view(follower)?.id) {
            members.push(follower);
        }
    }
    Ok(members)
}

/// Promotes the most advanced candidate and returns it. All candidates must be running, and the
/// leader must be dead.
pub(super) fn promote_best(nodes: &Nodes, candidates: &[usize]) -> Result<usize> {
    let mut best = None;
    for &candidate in candidates {
        let view = wait_until("a follower reports its position", PROMOTION_TIMEOUT, || {
            nodes.view(candidate).map(Some)
        })?;
        best = best.max(Some((view.epoch, view.end, candidate)));
    }
    let (.., new) = best.context("there is no follower to promote")?;
    nodes.cluster.ask(new, &["REPLICAOF", "NO", "ONE"])?;
    nodes.set_leader(new);
    Ok(new)
}

/// Points all nodes but `except` at the new leader, either with REPLICAOF or by restarting them so
/// that they connect through the harness's proxy.
pub(super) fn follow(
    nodes: &Nodes,
    except: &[usize],
    new: usize,
    through_proxy: bool,
) -> Result<()> {
    for node in (0..nodes.count()).filter(|node| !except.contains(node)) {
        if through_proxy {
            nodes.cluster.kill(node)?;
            nodes.start(node, Some(new))?;
        } else {
            nodes.cluster.follow(node, new)?;
        }
    }
    Ok(())
}

/// Waits until a node accepts writes, which means that it leads and has committed a record of its
/// epoch.
pub(super) fn wait_until_leads(nodes: &Nodes, node: usize) -> Result<()> {
    wait_until(&format!("node {node} takes writes"), PROMOTION_TIMEOUT, || {
        nodes.cluster.ask(node, &["SET", "probe", "1"]).map(|_| Some(()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;

    fn plans(acks: &str, members: &[usize]) -> Vec<Plan> {
        let acks = acks.parse().expect("a mode");
        let mut rng = SmallRng::seed_from_u64(1);
        (0..50).map(|_| Plan::draw(acks, &[1, 2, 3, 4], members, &mut rng)).collect()
    }

    #[test]
    fn candidates_meet_every_set_that_may_have_acknowledged() {
        for count in 1..=4 {
            for plan in plans(&format!("semi-sync:{count}"), &[1, 2, 3, 4]) {
                assert_eq!(plan.candidates.len(), 4 - count + 1, "{plan:?}");
                assert_eq!(plan.lost.len(), count - 1);
            }
        }
        for plan in plans("sync", &[1, 3]) {
            assert_eq!((plan.candidates.len(), plan.lost.len()), (1, 1));
            assert!([1, 3].contains(&plan.candidates[0]), "{plan:?}");
        }
        assert!(plans("async", &[]).iter().all(|plan| plan.lost.is_empty()));
    }
}
