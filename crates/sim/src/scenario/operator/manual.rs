//! The operator of a REPLICAOF group, who chooses the leader.
//!
//! Before a failover it detaches all followers, so that the old leader can commit nothing more. It
//! then promotes the most advanced one, if enough members are left for one of them to have each
//! committed record (safety rule 9).

use trefoil_clock::{FeatureLevel, Lsn, NodeId, Position};
use trefoil_cluster::feature_level::Member;
use trefoil_node::node::Node;
use trefoil_replica::single_leader::replication::{LinkState, Role};
use trefoil_replica::storage::data_dir::load_members;
use trefoil_replication::single_leader::Acks;

use super::{Operator, Order, Stage, reach};
use crate::scenario::cluster::{Cluster, NOWHERE};
use crate::world::{CLIENT_PORT, Host, MS, SECOND, Thread, ip_of};

impl Operator {
    pub(super) fn tend_manual(
        &mut self,
        cluster: &mut Cluster,
        stage: Stage,
        acts: bool,
    ) -> Option<Order> {
        let (intended, now) = (cluster.intended, cluster.world.now);
        // Each node has its own policy, and must have the wanted one before it leads.
        if let Some(order) = cluster.world.hosts().find_map(|host| self.alter_policy(cluster, host))
        {
            return Some(order);
        }
        if self.led_clusters.len() > 1 {
            restart_stranded_proxy(cluster);
        }
        let leader = reach(cluster, intended);
        match leader.as_ref().map(|node| node.replica.replication.role()) {
            Some(Role::Leading) if !self.needs_promotion => {
                let leader = leader?;
                self.led_clusters.insert(leader.replica.replication.cluster());
                (self.history, self.missing_since) = (leader.replica.replication.epochs(), None);
                let order = acts.then(|| act(cluster)).flatten();
                order.or_else(|| repoint(cluster, stage)).or_else(|| forget_lost(cluster, &leader))
            }
            _ if stage == Stage::Forming => None,
            role => {
                let missing_for = now - *self.missing_since.get_or_insert(now);
                match role {
                    Some(Role::Recovering) if missing_for < 2 * SECOND => repoint(cluster, stage),
                    None if missing_for < 400 * MS => None,
                    _ => self.fail_over(cluster),
                }
            }
        }
    }

    fn fail_over(&mut self, cluster: &mut Cluster) -> Option<Order> {
        let old = cluster.intended;
        let hosts: Vec<Host> = cluster
            .world
            .hosts()
            .filter(|it| *it != old || reach(cluster, old).is_some())
            .collect();
        let nodes: Vec<_> =
            hosts.iter().map(|host| reach(cluster, *host)).collect::<Option<_>>()?;
        let mut reports = Vec::new();
        for (&host, node) in hosts.iter().zip(&nodes) {
            let machine = &cluster.world.machines[host];
            if machine.peers()?.is_in_transition()
                || machine.is_stalled(Thread::Peers, cluster.world.now)
            {
                return None;
            }
            if node.replica.replication.leader().is_none_or(|link| link.host != NOWHERE.to_string())
            {
                return Some((host, format!("REPLICAOF {NOWHERE} {CLIENT_PORT}")));
            }
            if node.replica.log.bytes() > 0 {
                return None;
            }
            reports.extend(self.report(cluster, node).map(|position| (position, host)));
        }
        if !has_witness(cluster, &reports) {
            cluster.world.coverage.note("failovers put off");
            return None;
        }
        let (mut end, mut best) = reports.into_iter().max()?;
        if end.lsn == Lsn::ZERO && cluster.checker.promises.keeps_commits {
            // Promoting an empty node would create a new cluster, so any other history is better.
            let end_of =
                |node: &Node| node.replica.replication.position(node.replica.log.appended());
            let ends = nodes.iter().map(|node| end_of(node)).zip(hosts.iter().copied());
            (end, best) = ends.max().filter(|_| hosts.len() == cluster.plan.nodes)?;
        }
        cluster.checker.promises.has_skipped_epoch |=
            self.history.last().is_some_and(|last| end.epoch < last.epoch);
        cluster.note("promotions", best);
        (cluster.intended, self.missing_since, self.needs_promotion) = (best, None, false);
        Some((best, "REPLICAOF NO ONE".to_owned()))
    }

    /// The end of a node's log, unless the node has another history than the leaders that the
    /// operator chose.
    fn report(&self, cluster: &Cluster, node: &Node) -> Option<Position> {
        let (epochs, end) = (node.replica.replication.epochs(), node.replica.log.appended());
        let Some(last) = epochs.entry_of(end).filter(|_| end > Lsn::ZERO) else {
            return Some(Position::default());
        };
        let is_known = self.history.entries().contains(&last)
            || self.history.last().is_some_and(|known| known.leader == last.leader)
            || cluster.node_id(cluster.intended) == Some(last.leader);
        (is_known || !cluster.checker.promises.keeps_commits).then(|| epochs.position(end))
    }
}

/// Promoting a node that has never synced, or replacing a one-node region, creates a new cluster.
/// The proxy then asks for a restart.
pub(super) fn restart_stranded_proxy(cluster: &mut Cluster) {
    let asks = |complaint: String| complaint.contains("in another cluster");
    if cluster.proxy_complaint().is_some_and(asks)
        && let Some(proxy) = &mut cluster.world.proxy
    {
        cluster.world.coverage.note("proxies restarted for a new cluster");
        proxy.restart(cluster.world.now);
    }
}

/// Whether each record that the old leader committed is on a node that has reported.
fn has_witness(cluster: &Cluster, reports: &[(Position, Host)]) -> bool {
    let members = load_members(&cluster.world.machines[cluster.intended].disk).unwrap_or_default();
    if members.nodes.is_empty() && cluster.checker.promises.keeps_commits {
        // The leader is new or has lost its disk, so any node may be the only one with a record.
        return cluster.world.hosts().all(|host| reach(cluster, host).is_some());
    }
    let has_reported = |node| reports.iter().any(|(_, host)| cluster.node_id(*host) == Some(node));
    let missing = members.nodes.iter().filter(|node| !has_reported(**node)).count();
    missing == 0
        || reports.iter().any(|(_, host)| *host == cluster.intended)
        || !cluster.checker.promises.keeps_commits
        || match members.acks {
            Acks::Async => !cluster.plan.alters_policy,
            Acks::SemiSync(k) => missing < k as usize,
            Acks::Sync | Acks::CrossZone => missing < members.nodes.len(),
        }
}

/// Starts a planned switchover, or makes a mistake.
fn act(cluster: &mut Cluster) -> Option<Order> {
    let (host, other) = (cluster.any_host(), cluster.any_host());
    reach(cluster, host).filter(|_| host != cluster.intended)?;
    match cluster.world.rng.below(3) {
        0 => {
            cluster.note("switchovers", cluster.intended);
            Some((cluster.intended, format!("REPLICAOF {NOWHERE} {CLIENT_PORT}")))
        }
        _ if !cluster.plan.is_reckless => None,
        1 => {
            cluster.note("reckless promotions", host);
            (cluster.intended, cluster.checker.promises.keeps_commits) = (host, false);
            Some((host, "REPLICAOF NO ONE".to_owned()))
        }
        _ => (host != other).then(|| (host, format!("REPLICAOF {} {CLIENT_PORT}", ip_of(other)))),
    }
}

/// Points a node at the intended leader. Repeating the command lets it discard a history that it
/// would keep.
fn repoint(cluster: &mut Cluster, stage: Stage) -> Option<Order> {
    let (host, leader) = (cluster.any_host(), ip_of(cluster.intended).to_string());
    let node = reach(cluster, host).filter(|_| host != cluster.intended)?;
    let link = node.replica.replication.leader().filter(|link| link.host == leader);
    let is_late = matches!(stage, Stage::Healing(since) if cluster.world.now > since + 3 * SECOND);
    let is_refused = |link: &_| is_refusing(link) && is_late;
    link.as_ref()
        .is_none_or(is_refused)
        .then(|| (host, format!("REPLICAOF {leader} {CLIENT_PORT}")))
}

fn is_refusing(link: &trefoil_replica::single_leader::replication::LeaderLink) -> bool {
    link.state != LinkState::Streaming && link.trouble.is_some()
}

fn forget_lost(cluster: &mut Cluster, leader: &Node) -> Option<Order> {
    // A node of the former leader's group also keeps the feature level from rising.
    let holdouts = leader.replica.feature_level.holdouts(FeatureLevel::CURRENT);
    let is_awaited = |node: &&NodeId| {
        leader.replica.replication.members().contains(*node)
            || holdouts.iter().any(|it| it.member == Member::Node(**node))
    };
    let lost = *cluster.checker.promises.lost.iter().find(is_awaited)?;
    cluster.world.coverage.note("members forgotten");
    Some((cluster.intended, format!("REPLICATION FORGET {lost}")))
}
