//! The operator of a managed cluster. While faults occur, it also requests failovers and changes
//! the voters.
//!
//! Afterwards it acts only where the manual says that it must: for lost disks, with
//! `failover manual`, and across regions. In all other runs the cluster has to heal by itself.

use trefoil_clock::{NodeId, SortedSet};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{DEFAULT_KEYSPACE, Failover, Granted, Preference};
use trefoil_log::FaultDisk;
use trefoil_replica::control::recover::recover_cluster;

use super::{Operator, Order, Stage, reach};
use crate::scenario::cluster::Cluster;
use crate::world::{Host, SECOND};

impl Operator {
    pub(super) fn tend_managed(
        &mut self,
        cluster: &mut Cluster,
        stage: Stage,
        acts: bool,
    ) -> Option<Order> {
        let host = cluster.any_host();
        let view = cluster.checker.agreed.newest().cloned()?;
        reach(cluster, host)?
            .replica
            .control_plane
            .view()
            .filter(|own| own.state.members.len() > 1)?;
        let is_sharded = cluster.plan.shards > 1 && stage != Stage::Forming;
        if is_sharded && acts && cluster.world.rng.below(4) > 0 {
            return self.reshard(cluster, host, &view);
        } else if is_sharded
            && cluster.world.rng.below(4) > 0
            && let Some(order) = self.tend_shards(cluster, host, &view)
        {
            return Some(order);
        }
        match stage {
            Stage::Forming if view.state.members.len() < cluster.active_hosts().count() => None,
            Stage::Forming => {
                self.alter_policy(cluster, host).or_else(|| configure(cluster, host, &view))
            }
            Stage::Surviving(..) => None,
            Stage::Faults if acts => act(cluster, host),
            Stage::Faults if cluster.plan.alters_policy => self.alter_policy(cluster, host),
            Stage::Faults => cluster
                .world
                .rng
                .one_in(8)
                .then(|| remove_lost(cluster, host, &view, &self.old_copies))?,
            Stage::Healing(since) => {
                let is_late = cluster.world.now > since + 3 * SECOND;
                let barred = view
                    .state
                    .barred
                    .first()
                    .map(|node| (host, format!("CLUSTER PROMOTE-VOTER {node}")));
                let order = is_late
                    .then(|| fail_over(cluster, host, &view, self.needs_all_reports))
                    .flatten();
                order.or_else(|| remove_lost(cluster, host, &view, &self.old_copies)).or(barred)
            }
        }
    }

    /// Stops all nodes and recovers the most advanced one. One old member keeps its disk, so that
    /// it must be fenced.
    pub(in crate::scenario) fn recover(&mut self, cluster: &mut Cluster) {
        let is_old = |host: &Host| {
            cluster.node_id(*host).is_some_and(|node| {
                cluster
                    .checker
                    .agreed
                    .newest()
                    .is_some_and(|view| view.state.members.contains_key(&node))
            })
        };
        let old: Vec<Host> = cluster.world.hosts().filter(is_old).collect();
        let end = |host: &Host| {
            let node = cluster.world.machines[*host]
                .node()
                .filter(|_| cluster.plan.witness != Some(*host))?;
            node.replica
                .replication
                .is_ready()
                .then(|| node.replica.replication.position(node.replica.log.appended()))
        };
        let survivor =
            *old.iter().max_by_key(|host| end(host)).expect("a disaster leaves a node with data");
        let kept = old.iter().copied().find(|host| *host != survivor);
        cluster.note("clusters recovered", survivor);
        for host in cluster.world.hosts() {
            match host == survivor || Some(host) == kept {
                true => cluster.kill(host),
                false => cluster.replace_disk(host, FaultDisk::new()),
            }
        }
        cluster.checker.promises.lost.extend(kept.and_then(|host| cluster.node_id(host)));
        let machine = &mut cluster.world.machines[survivor];
        machine.plan_disk(|faults| *faults = Default::default());
        if let Err(error) =
            recover_cluster(&machine.disk, machine.clock.wall_ms(cluster.world.now), |_| true)
        {
            cluster.checker.fail("recovery", error.to_string());
        }
    }
}

/// Sets the policies that have no flag.
fn configure(cluster: &Cluster, host: Host, view: &ControlView) -> Option<Order> {
    let (plan, policy) = (&cluster.plan, view.state.keyspaces.get(DEFAULT_KEYSPACE)?);
    let line = match plan.max_loss {
        Some(records) if policy.max_loss.is_none() => {
            format!("KEYSPACE ALTER default max-loss {records}")
        }
        _ if plan.is_failover_manual && policy.failover != Failover::Manual => {
            "KEYSPACE ALTER default failover manual".to_owned()
        }
        _ if view.state.voters != plan.voters => format!("CLUSTER VOTERS {}", plan.voters),
        // Most faults are shorter than the default timeout.
        _ if plan.fails_over_quickly && view.state.timers.changes == 0 => {
            "KEYSPACE ALTER default failover-timeout 500".to_owned()
        }
        _ if view.state.placement.leader_zones.is_empty() => {
            format!("KEYSPACE ALTER default leader-zones {}", plan.leader_zones?)
        }
        _ => return None,
    };
    Some((host, line))
}

impl Operator {
    /// Whether a managed cluster has all the policies that the plan asks for.
    pub(in crate::scenario) fn is_configured(cluster: &Cluster) -> bool {
        cluster.checker.agreed.newest().is_some_and(|view| configure(cluster, 0, view).is_none())
    }
}

fn act(cluster: &mut Cluster, host: Host) -> Option<Order> {
    let other = cluster.any_host();
    let node = cluster.node_id(other)?;
    let is_forced = cluster.plan.is_reckless && cluster.world.rng.one_in(2);
    match cluster.world.rng.below(7) {
        6 => {
            cluster.world.coverage.note("failover timeouts set");
            let ms = cluster.world.rng.one_of([500, 500, 1_500, 3_000]);
            Some((host, format!("KEYSPACE ALTER default failover-timeout {ms}")))
        }
        0 | 1 => Some(request_failover(cluster, host, Some(node), is_forced)),
        2 if cluster.plan.far_from == cluster.plan.nodes => {
            Some(request_failover(cluster, host, None, is_forced))
        }
        // A node that has just lost its disk may still count as alive.
        3 if cluster.checker.promises.lost.is_empty() && !cluster.plan.damages_files() => {
            cluster.checker.agreed.voters_changed_at = cluster.world.now + 3 * SECOND;
            Some((host, format!("CLUSTER DEMOTE-VOTER {node}")))
        }
        _ => {
            let node =
                cluster.checker.agreed.newest()?.state.barred.first().copied().unwrap_or(node);
            Some((host, format!("CLUSTER PROMOTE-VOTER {node}")))
        }
    }
}

fn request_failover(
    cluster: &mut Cluster,
    host: Host,
    to: Option<NodeId>,
    is_forced: bool,
) -> Order {
    cluster.note(if is_forced { "failovers forced" } else { "failovers requested" }, host);
    let promises = &mut cluster.checker.promises;
    promises.named.extend(to);
    promises.is_forced |= is_forced;
    promises.keeps_commits &= !is_forced;
    let to = to.map(|node| format!(" NODE {node}")).unwrap_or_default();
    (host, format!("FAILOVER NOW{to}{}", if is_forced { " FORCE" } else { "" }))
}

/// Starts a failover that the cluster may not start by itself.
fn fail_over(
    cluster: &mut Cluster,
    host: Host,
    view: &ControlView,
    needs_all_reports: bool,
) -> Option<Order> {
    let shard =
        view.state.shards.get(&cluster.world.machines[host].node()?.replica.sharding.shard())?;
    let lost = &cluster.checker.promises.lost;
    let leads = cluster
        .host_of(shard.leader)
        .and_then(|it| reach(cluster, it))
        .is_some_and(|it| it.replica.replication.is_leading());
    if shard.granted == Granted::Yes && leads && view.state.placement.interim.is_empty() {
        return None;
    }
    let electable: Vec<NodeId> = shard.electable.difference(lost).copied().collect();
    let plan = &cluster.plan;
    // A damaged node rejoins only once another one leads.
    let is_damaged = |node| {
        let mut hosts = cluster.world.hosts().filter(|it| cluster.checker.last_node(*it) == node);
        hosts.any(|host| cluster.world.machines[host].rejoin_problem().is_some())
    };
    let is_barred = |node: &NodeId| {
        view.state.preference(*node) == Preference::Barred || is_damaged(Some(*node))
    };
    let needs_choice =
        plan.is_failover_manual || plan.far_from < plan.nodes || electable.iter().all(is_barred);
    let lacks_reports = !view.state.is_election_quorum(shard, |node| electable.contains(&node))
        || needs_all_reports && electable.len() < shard.electable.len();
    let to = cluster.world.rng.pick(&electable).copied().filter(|_| !lacks_reports);
    (needs_choice || lacks_reports).then(|| request_failover(cluster, host, to, lacks_reports))
}

/// Removes a member whose disk is lost, and empties a directory that the cluster has reported as an
/// old copy.
fn remove_lost(
    cluster: &mut Cluster,
    host: Host,
    view: &ControlView,
    reported: &SortedSet<NodeId>,
) -> Option<Order> {
    let mut lost = cluster.checker.promises.lost.iter().copied();
    let node = lost.find(|node| view.state.members.contains_key(node))?;
    if let Some(restored) =
        cluster.host_of(node).filter(|_| cluster.checker.promises.restored.contains(&node))
    {
        if reported.contains(&node) {
            cluster.replace_disk(restored, FaultDisk::new());
        }
        return None;
    }
    if view.state.names.superseded.contains(&node) {
        cluster.world.coverage.note("members superseded by name");
        return None;
    }
    cluster.world.coverage.note("members forgotten");
    let shard = view.state.shard_of(node);
    match view.state.shards.get(&shard).is_some_and(|shard| shard.electable.contains(&node)) {
        true => Some((cluster.leader_of(shard)?, format!("REPLICATION FORGET {node}"))),
        false => Some((host, format!("CLUSTER FORGET {node}"))),
    }
}
