//! The operator of a multi-leader or leaderless cluster. It adds the last member and removes it
//! again, and replaces members whose disks are lost.

use std::sync::Arc;

use trefoil_clock::{NodeId, ShardId};
use trefoil_log::FaultDisk;
use trefoil_membership::View;
use trefoil_membership::table::{State, Table};

use super::{Operator, Order, Stage, reach};
use crate::scenario::Topology;
use crate::scenario::cluster::Cluster;
use crate::world::Host;

impl Operator {
    pub(super) fn tend_members(
        &mut self,
        cluster: &mut Cluster,
        stage: Stage,
        acts: bool,
    ) -> Option<Order> {
        if stage == Stage::Forming
            && cluster.complaint().is_none()
            && reach(cluster, 0).is_some_and(|node| cluster.has_unwanted_home(&node))
        {
            return Some((0, "HOME DEFAULT LOCAL".to_owned()));
        }
        if cluster.plan.has_static_list() {
            cluster.tend_static_list(acts);
            return None;
        }
        let (host, spare) = (cluster.any_host(), cluster.plan.nodes - 1);
        let view = newest_table(cluster)?;
        let table = &view.table;
        let node = reach(cluster, host)?;
        if stage == Stage::Forming {
            let is_whole =
                node.replica.control_plane.view()?.state.members.len() == cluster.plan.shard_size;
            return self
                .alter_policy(cluster, host)
                .filter(|_| is_whole && cluster.plan.topology == Topology::Regions);
        }
        // The new node removes a predecessor whose name is recorded, but only in its own region. A
        // lost region of one node comes back as another region.
        let is_renamed = cluster.plan.topology == Topology::Regions && cluster.plan.shard_size == 1;
        let mut unnamed = cluster.checker.promises.lost.iter().filter(|it| {
            is_renamed || !table.names.contains_key(it) || is_last_active_replica(table, **it)
        });
        if let Some(order) = unnamed.find_map(|node| remove_lost(cluster, host, table, *node)) {
            cluster.world.coverage.note("members replaced");
            return Some(order);
        }
        if acts && table.round.is_none() {
            self.wants_spares ^= true;
        }
        let member = cluster.node_id(spare).and_then(|node| table.member_of(node));
        match member.map(|(_, member)| (member.state, &member.name)) {
            None if self.wants_spares && cluster.parked.contains(&spare) => {
                cluster.note("members added", spare);
                cluster.unpark(spare, cluster.shard_of[spare]);
                None
            }
            Some((State::Active, name)) if !self.wants_spares => {
                Some((host, format!("MEMBER REMOVE {name}")))
            }
            _ if is_removed(cluster, &view) && table.round.is_none() => {
                cluster.note("members removed", spare);
                let node = cluster.node_id(spare)?;
                cluster.replace_disk(spare, FaultDisk::new());
                cluster.park(spare);
                cluster.checker.promises.departed.insert(node);
                None
            }
            _ => None,
        }
    }

    /// Why the members are not those that the operator wants, if they are not.
    pub(in crate::scenario) fn unfinished_change(cluster: &Cluster) -> Option<String> {
        if cluster.plan.has_static_list() {
            return cluster
                .is_changing_static_list()
                .then(|| "the member list is changing".to_owned());
        }
        let Some(view) = newest_table(cluster) else {
            return Some("there is no member table".to_owned());
        };
        let table = &view.table;
        let is_finished = table.round.is_none()
            && table.live().all(|(_, member)| member.state == State::Active)
            && table.nodes().count() == cluster.active_hosts().count();
        (!is_finished).then(|| format!("the membership change is unfinished: {:?}", table.round))
    }
}

/// The next step of `trefoil cluster remove` for a node whose disk is lost.
fn remove_lost(cluster: &Cluster, host: Host, table: &Table, node: NodeId) -> Option<Order> {
    let member = table.member_of(node).map(|(_, it)| it).filter(|it| it.state != State::Removed);
    if let Some(member) = member.filter(|it| it.nodes.len() == 1) {
        return Some((host, format!("MEMBER REMOVE {} FORCE", member.name)));
    }
    let region = (0..cluster.plan.shards).find_map(|region| {
        let leader = cluster.leader_of(ShardId(region as u32))?;
        let view = reach(cluster, leader)?.replica.control_plane.view()?;
        let needs_removal =
            view.state.members.contains_key(&node) && !view.state.names.superseded.contains(&node);
        needs_removal.then_some((leader, view))
    });
    match region {
        Some((leader, view)) if view.state.shards[&view.shard].electable.contains(&node) => {
            Some((leader, format!("REPLICATION FORGET {node}")))
        }
        _ if member.is_some() => Some((host, format!("MEMBER REMOVE {node} FORCE"))),
        _ => Some((region?.0, format!("CLUSTER FORGET {node}"))),
    }
}

/// Whether the other replicas of one of a node's shards are all still joining. A new node then
/// waits for the operator, instead of replacing it by name.
fn is_last_active_replica(table: &Table, node: NodeId) -> bool {
    let Some((id, _)) = table.member_of(node) else { return false };
    let is_active =
        |other: &u8| *other != id && table.members[usize::from(*other)].state >= State::Active;
    let mut shards = table.placement.iter().flat_map(|placement| &placement.replicas);
    shards.any(|replicas| replicas.contains(&id) && !replicas.iter().any(is_active))
}

/// The newest member table of any node.
fn newest_table(cluster: &Cluster) -> Option<Arc<View>> {
    let views = cluster
        .world
        .machines
        .iter()
        .filter_map(|machine| machine.node()?.replica.control_plane.live.view());
    views.max_by_key(|view| view.table.version.revision)
}

fn is_removed(cluster: &Cluster, view: &View) -> bool {
    cluster
        .node_id(cluster.plan.nodes - 1)
        .is_some_and(|node| view.table.state_of(node) == State::Removed && has_joined(view, node))
}

fn has_joined(view: &View, node: NodeId) -> bool {
    view.table.removed_nodes.contains(&node)
        || view.table.members.iter().any(|member| member.first_node == node)
}
