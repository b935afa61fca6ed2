//! Decides which of the guarantees in docs/guarantees.md hold for one connection to this node.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::settings::{FollowerWrites, Fsync, LOCAL, Quorums};
use trefoil_node::node::Node;
use trefoil_node::session::Session;
use trefoil_replication::leaderless::{majority, quorum};
use trefoil_replication::multi_leader::homes::HomeTable;
use trefoil_replication::single_leader::{Acks, Consistency};
use trefoil_status::{HomeFigures, NodeStatus};

/// A node, with the settings of one of its connections.
#[derive(Clone, Copy)]
pub(super) struct Guarantees<'a> {
    pub(super) node: &'a Node,
    pub(super) status: &'a NodeStatus,
    pub(super) quorums: Quorums,
    /// The regions or leaderless nodes that store each key.
    pub(super) replicas: usize,
    consistency: Consistency,
    is_linearizable: bool,
}

impl<'a> Guarantees<'a> {
    /// For a connection that has changed no setting.
    pub(super) fn by_default(node: &'a Node, status: &'a NodeStatus) -> Guarantees<'a> {
        let chosen = node.replica.settings.freshness.consistency();
        let consistency = chosen.unwrap_or_default();
        let is_linearizable =
            chosen.map_or(node.is_linearizable_under_auto(), |it| it == Consistency::Linearizable);
        let replicas = node.replica_count().unwrap_or(1);
        Guarantees {
            node,
            status,
            quorums: node.replica.quorums(),
            replicas,
            consistency,
            is_linearizable,
        }
    }

    pub(super) fn of(node: &'a Node, status: &'a NodeStatus, session: &Session) -> Guarantees<'a> {
        let consistency = session.consistency(&node.replica.settings);
        let replicas = node.replica_count().unwrap_or(1);
        let [reads, writes] = session.quorum_levels(node).map(|level| quorum(level, replicas));
        let (quorums, is_linearizable) = (Quorums { reads, writes }, session.is_linearizable(node));
        Guarantees { node, status, quorums, replicas, consistency, is_linearizable }
    }

    /// The ids of the guarantees that hold, in order.
    pub(super) fn ids(self) -> Vec<String> {
        let Guarantees { node, status, consistency, .. } = self;
        let acks = node.replica.settings.policy().acks;
        let has_leader = !status.topology.is_leaderless();
        let merges = status.merging.is_some();
        let has_handler = node.replica.keyspace.handler().is_some_and(|it| !it.source.is_empty());
        let conditions = [
            (1, node.replica.log.fsync() == Fsync::Always),
            (2, true),
            (3, self.is_lossless() && acks == Acks::Sync),
            (4, self.is_lossless() && acks != Acks::Sync),
            (5, has_leader && acks == Acks::Async),
            (6, self.is_lossless() && self.is_linearizable),
            (7, has_leader && consistency == Consistency::Session),
            (8, has_leader && matches!(consistency, Consistency::Bounded(_))),
            (9, has_leader && status.topology.is_managed()),
            (10, merges),
            (11, merges),
            (12, merges && !has_handler),
            (13, merges && has_handler),
            (14, self.quorums_overlap()),
            (15, self.has_stand_ins()),
            (16, true),
            (17, self.has_one_winner()),
            (18, merges),
            (19, self.recovers_replies() && self.forwards()),
            (20, merges),
            (21, merges),
            (22, true),
            (24, self.has_any_home() && self.are_homes_durable() && !self.has_open_overlap()),
        ];
        conditions.iter().filter(|(_, holds)| *holds).map(|(id, _)| format!("P{id}")).collect()
    }

    /// P3 or P4.
    fn is_lossless(self) -> bool {
        let (replica, status) = (&self.node.replica, self.status);
        let is_enforced = match replica.control_plane.view().filter(|it| it.state.is_managed()) {
            // Elections follow the rule that the leader has committed.
            Some(view) if !status.is_master => {
                view.state.shards.get(&view.shard).is_some_and(|it| it.acks != Acks::Async)
            }
            Some(_) => true,
            // Under REPLICAOF, the leader's policy may differ from a follower's, and an operator
            // may promote a follower that it has dropped.
            None => status.is_master && !status.acks.is_degraded,
        };
        !status.topology.is_leaderless()
            && replica.settings.policy().acks != Acks::Async
            && is_enforced
    }

    /// The name of the region that runs this connection's ordered commands on keys without a rule.
    pub(super) fn default_home(self) -> Option<String> {
        if self.uses_quorums() {
            return None;
        }
        self.node.replica.default_home_status()?.home
    }

    /// Whether any of this connection's commands run in a home.
    pub(super) fn has_any_home(self) -> bool {
        self.node.replica.has_homes() || self.default_home().is_some()
    }

    /// Whether this region meets P24's condition, which majority rules do not need.
    pub(super) fn are_homes_durable(self) -> bool {
        let are_elected = |table: Arc<HomeTable>| {
            let mut homes = table.key_homes().chain(table.default_home());
            homes.all(|it| it.home.is_none() || it.is_majority)
        };
        self.is_durable_home() || self.node.replica.home_table().is_some_and(are_elected)
    }

    /// P24's condition on each region: no failover or power failure makes it forget a write.
    pub(super) fn is_durable_home(self) -> bool {
        let replica = &self.node.replica;
        let is_alone = self.status.is_master
            && self.status.followers.is_empty()
            && replica.control_plane.view().is_none_or(|view| view.state.members.len() <= 1);
        self.is_lossless() || (is_alone && replica.log.fsync() == Fsync::Always)
    }

    /// Whether some region has not learned of a forced change of home, which suspends P24.
    pub(super) fn has_open_overlap(self) -> bool {
        HomeFigures::of(&self.node.replica).is_some_and(|it| it.overlaps > Some(0))
    }

    /// Whether the connection's commands are governed by `r` and `w`.
    pub(super) fn uses_quorums(self) -> bool {
        self.status.topology.is_leaderless() || self.quorums.reads.max(self.quorums.writes) > 1
    }

    /// P14, which holds only within a zone if both quorums are local.
    pub(super) fn quorums_overlap(self) -> bool {
        let Quorums { reads, writes } = self.quorums;
        // A local quorum in another zone may be a single replica.
        let anywhere = |needed| if needed == LOCAL { 1 } else { usize::from(needed) };
        self.uses_quorums()
            && !self.is_sloppy()
            && ([reads, writes] == [LOCAL; 2] || anywhere(reads) + anywhere(writes) > self.replicas)
    }

    /// Sloppy quorums also count replicas that may have lost writes.
    pub(super) fn is_sloppy(self) -> bool {
        self.node.replica.settings.replication.sloppy.load(Relaxed)
            && self.status.topology.has_partitions()
    }

    /// P15: nodes that do not store a key may count towards its quorums.
    pub(super) fn has_stand_ins(self) -> bool {
        self.node.replica.settings.replication.sloppy.load(Relaxed)
            && !self.node.replica.members().is_fully_replicated()
    }

    /// P17.
    pub(super) fn has_one_winner(self) -> bool {
        let Quorums { reads, writes } = self.quorums;
        let has_majorities = usize::from(reads.min(writes)) >= majority(self.replicas)
            && self.status.merging.is_some()
            && self.node.replica.merging.serializes(&self.node.replica, self.quorums);
        has_majorities || self.orders_across_zones()
    }

    /// P17 under zone-local quorums, which leaves merging writes out.
    pub(super) fn orders_across_zones(self) -> bool {
        self.node.replica.merging.orders_across_zones(&self.node.replica, self.quorums)
    }

    /// P17 for more than the conditional commands, under `ordered-writes all`.
    pub(super) fn orders_all_writes(self) -> bool {
        let replica = &self.node.replica;
        self.has_one_winner() && replica.merging.orders_all_writes(replica)
    }

    /// P19, for the commands that any node or proxy forwards to this group's leader.
    pub(super) fn recovers_replies(self) -> bool {
        self.is_lossless() && self.status.topology.is_managed()
    }

    /// Whether this node forwards every write that it accepts.
    fn forwards(self) -> bool {
        !self.status.is_master
            && self.node.replica.settings.freshness.follower_writes() == FollowerWrites::Forward
    }
}
