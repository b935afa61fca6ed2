//! The operator's response to a node that cannot load its files, and does not rejoin by itself.

use trefoil_log::FaultDisk;

use super::Stage;
use crate::scenario::cluster::Cluster;
use crate::world::{Host, Micros, SECOND};

/// The time that a node has to rejoin after the last fault.
const REJOIN_TIMEOUT: Micros = 6 * SECOND;

/// Follows the advice in a damaged node's error. Returns whether `trefoil log repair` has advised
/// another leader, because the intended one knows no follower to recover from.
pub(super) fn tend_damaged(cluster: &mut Cluster, stage: Stage) -> bool {
    if !matches!(stage, Stage::Healing(since) if cluster.world.now > since + REJOIN_TIMEOUT) {
        return false;
    }
    let mut needs_promotion = false;
    for host in cluster.world.hosts() {
        let problem = cluster.world.machines[host].rejoin_problem();
        let problem = problem.filter(|problem| may_need_operator(cluster, host, problem));
        let Some(error) = cluster.refusals.remove(&host).or(problem) else { continue };
        let is_replaced =
            cluster.checker.promises.has_lone_members && error.contains("be replaced");
        if error.contains("trefoil log repair") && !is_replaced {
            cluster.kill(host);
            needs_promotion |= cluster.repair_log(host) && host == cluster.intended;
        } else {
            cluster.note("damaged nodes replaced by the operator", host);
            cluster.replace_disk(host, FaultDisk::new());
        }
    }
    needs_promotion
}

/// If followers have every acknowledged write, a member's first rejoin must be automatic.
fn may_need_operator(cluster: &Cluster, host: Host, problem: &str) -> bool {
    let promises = &cluster.checker.promises;
    let is_replicated = promises.is_managed && promises.is_always_strict && !promises.is_forced;
    // With a second log in doubt, the election waits for the damaged node's report.
    let mut nodes = cluster.world.machines.iter().filter_map(|machine| machine.node());
    let is_election_blocked = nodes.any(|node| {
        let status = node.replica.control_plane.proposals.standing();
        status.fenced.is_some() && !status.intact
    });
    // No other node can lead without it.
    let is_irreplaceable = cluster.checker.is_only_electable(host)
        || cluster.checker.agreed.newest().is_some_and(|view| {
            let is_voter = |node| view.voters.contains(&node);
            cluster.plan.voting_nodes() == 1
                && cluster.checker.last_node(host).is_some_and(is_voter)
        });
    !is_replicated
        || is_election_blocked
        || is_irreplaceable
        || problem.contains("already rejoined")
}
