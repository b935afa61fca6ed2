//! The operator. It follows the manual's procedures with real commands, one at a time, and waits
//! for each reply.
//!
//! It reads a node's state directly instead of parsing INFO, but only while that node could answer.

mod damaged;
mod managed;
mod manual;
mod members;
mod sharded;
mod static_list;

use std::sync::Arc;

use trefoil_clock::{ClusterId, EpochTable, NodeId, SortedSet};
use trefoil_node::node::Node;
use trefoil_replication::single_leader::{AckPolicy, Acks, OnLost};

use super::Topology;
use super::cluster::Cluster;
use super::plan::draw_policy;
use crate::world::{Connection, Host, MS, Micros, NEVER, Thread, words};

/// The operator's number among the owners of connections.
pub(super) const OPERATOR: usize = usize::MAX;

/// The part of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Forming,
    Faults,
    /// The last fault ended at this time.
    Healing(Micros),
    /// The cluster was healthy, and this leader was killed at this time.
    Surviving(Micros, Host),
}

/// A command for a node.
type Order = (Host, String);

/// The operator's knowledge and intentions.
pub(super) struct Operator {
    pub(super) due: Micros,
    /// The connection on which a reply is awaited, and the number of the process that it leads to.
    awaited: Option<(Connection, u64)>,
    /// The policy that it wants.
    policy: AckPolicy,
    next_action_at: Micros,
    /// Whether the spare machines are to be part of the cluster.
    wants_spares: bool,
    /// Under REPLICAOF: the intended leader's last known history, and since when it has not been
    /// seen leading.
    history: EpochTable,
    missing_since: Option<Micros>,
    /// Under REPLICAOF: the cluster ids of the leaders that it has chosen.
    led_clusters: SortedSet<ClusterId>,
    /// Under REPLICAOF: the intended leader has lost records, and leads without recovering them.
    needs_promotion: bool,
    /// The nodes that a log message has called old copies.
    old_copies: SortedSet<NodeId>,
    /// A log message has said that an election needs the reports of all electable nodes.
    needs_all_reports: bool,
}

impl Operator {
    pub(super) fn new(cluster: &Cluster) -> Operator {
        Operator {
            due: 0,
            awaited: None,
            policy: cluster.plan.policy,
            next_action_at: if cluster.plan.action_gap == NEVER { NEVER } else { 0 },
            wants_spares: false,
            history: EpochTable::default(),
            missing_since: None,
            led_clusters: SortedSet::new(),
            needs_promotion: false,
            old_copies: SortedSet::new(),
            needs_all_reports: false,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.awaited.is_none()
    }

    pub(super) fn on_logged(&mut self, cluster: &Cluster, host: Host, message: &str) {
        self.needs_all_reports |= message.contains("so all must report");
        if message.contains("is an old copy") {
            let restored = cluster.checker.promises.restored.iter();
            let own = cluster.node_id(host).filter(|_| message.contains("this node's data"));
            let is_named =
                |node: &&NodeId| own == Some(**node) || message.contains(&node.to_string());
            self.old_copies.extend(restored.filter(is_named));
        }
    }

    pub(super) fn on_due(&mut self, cluster: &mut Cluster, stage: Stage) {
        self.due = cluster.world.now + cluster.world.rng.within(40..160) * MS;
        self.needs_promotion |= damaged::tend_damaged(cluster, stage);
        let (plan, promises) = (&cluster.plan, &cluster.checker.promises);
        let has_regions = plan.is_merging() && plan.topology != Topology::Leaderless;
        if has_regions && promises.has_lone_members && !promises.lost.is_empty() {
            manual::restart_stranded_proxy(cluster);
        }
        let machines = &cluster.world.machines;
        self.awaited.take_if(|(it, starts)| {
            machines[it.host].node().is_none() || machines[it.host].starts != *starts
        });
        if self.awaited.is_some() || matches!(stage, Stage::Surviving(..)) {
            return;
        }
        let acts = stage == Stage::Faults && cluster.world.now >= self.next_action_at;
        if acts {
            self.next_action_at =
                cluster.world.now + cluster.world.rng.below(2 * cluster.plan.action_gap);
            if cluster.plan.alters_policy && cluster.world.rng.one_in(3) {
                self.policy = draw_policy(cluster.plan.data_nodes(), &mut cluster.world.rng);
                if cluster.plan.topology == Topology::Zones && cluster.world.rng.one_in(2) {
                    self.policy.acks = Acks::CrossZone;
                }
            }
        }
        let order = match cluster.plan.topology {
            Topology::Manual => self.tend_manual(cluster, stage, acts),
            Topology::Managed | Topology::Pair | Topology::Zones | Topology::Sharded => {
                self.tend_managed(cluster, stage, acts)
            }
            Topology::Regions | Topology::Leaderless => self.tend_members(cluster, stage, acts),
        };
        let Some((host, line)) = order.or_else(|| snapshot(cluster, stage)) else { return };
        cluster.world.trace(format_args!("operator tells n{host}: {line}"));
        let connection = Connection::open(&cluster.world.network, host, OPERATOR);
        connection.send(&[words(&line)]);
        self.awaited = Some((connection, cluster.world.machines[host].starts));
    }

    pub(super) fn on_readable(&mut self, cluster: &mut Cluster) {
        let Some((connection, _)) = &mut self.awaited else { return };
        let Some(reply) = connection.receive().transpose() else { return };
        let text =
            reply.map(|reply| reply.as_bytes().map(|it| String::from_utf8_lossy(it).into_owned()));
        cluster.world.trace(format_args!("operator gets {text:?}"));
        self.awaited = None;
        self.due = self.due.min(cluster.world.now + 10 * MS);
    }

    /// The command that sets the wanted policy, if the node has another one.
    fn alter_policy(&self, cluster: &mut Cluster, host: Host) -> Option<Order> {
        let AckPolicy { acks, level, on_lost } = self.policy;
        let is_default = cluster.plan.topology == Topology::Pair;
        reach(cluster, host)
            .filter(|it| !is_default && it.replica.settings.policy() != self.policy)?;
        cluster.world.coverage.note("policies set");
        let level = format!("{level:?}").to_lowercase();
        let on_lost = if on_lost == OnLost::Block { "block" } else { "degrade" };
        let options = format!("acks {acks} ack-level {level} on-lost-acks {on_lost}");
        Some((host, format!("KEYSPACE ALTER default {options}")))
    }
}

/// A node that would answer a command now.
fn reach(cluster: &Cluster, host: Host) -> Option<Arc<Node>> {
    let machine = &cluster.world.machines[host];
    let is_stalled =
        Thread::WORKERS.iter().any(|worker| machine.is_stalled(*worker, cluster.world.now));
    machine.node().filter(|_| machine.is_serving() && !is_stalled).cloned()
}

/// Frequent snapshots shorten the logs, so that lagging followers need full syncs.
fn snapshot(cluster: &mut Cluster, stage: Stage) -> Option<Order> {
    let host = cluster.any_host();
    let is_due = stage == Stage::Faults && cluster.world.rng.one_in(5);
    reach(cluster, host).filter(|_| is_due).map(|_| (host, "BGSAVE".to_owned()))
}
