//! INFO cluster, and the failover fields of INFO replication.
//!
//! `cluster_enabled` is 1 only for clients that get redirected between shards. Others would
//! needlessly forbid SELECT and cross-slot commands.

use trefoil_clock::NodeId;
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{Granted, Shard};
use trefoil_node::node::Node;
use trefoil_node::session::ServerMode;
use trefoil_replica::control::state::{ControlPlane, FailoverState};

use super::sections::InfoContext;
use super::text::Lines;
use crate::families::failover::describe_stage;
use crate::topology::client_address;

pub(super) fn cluster(seen: &InfoContext<'_>, lines: &mut Lines) {
    let control_plane = &seen.node.replica.control_plane;
    lines.field("cluster_enabled", u8::from(seen.mode == ServerMode::Cluster));
    lines.field("cluster_data_origin", seen.node.replica.data_origin().name());
    lines.field("cluster_managed", u8::from(seen.node.topology().is_managed()));
    if let Some(table) = seen.node.replica.sharding.table() {
        lines.field("cluster_shard", table.own.0);
        lines.field("cluster_shard_slots", table.owned.slot_count());
        lines.field("cluster_shard_migrating", u8::from(table.migration.is_some()));
    }
    let Some(view) = control_plane.view().filter(|_| seen.node.topology().is_managed()) else {
        return;
    };
    let now_ms = control_plane.lease.now_ms();
    lines.field("cluster_members", view.state.members.len());
    lines.field("cluster_voters", view.voters.len());
    lines.field("cluster_is_voter", u8::from(view.voters.contains(&view.own)));
    lines.field("cluster_control_leader", name(view.raft_leader));
    lines.field("cluster_control_term", view.term.0);
    lines.field("cluster_control_index", view.index.0);
    let (stage, _) = view.stage.map_or(("", String::new()), |stage| describe_stage(stage, now_ms));
    lines.field("cluster_stage", stage);
    let damped_ms = view.damped_until_ms.map_or(0, |until_ms| until_ms.saturating_sub(now_ms));
    lines.field("cluster_damped_ms", damped_ms);
    if let Some(shard) = view.state.shards.get(&view.shard) {
        of_shard(&view, shard, lines);
    }
    lease(control_plane, &view, lines);
}

fn of_shard(view: &ControlView, shard: &Shard, lines: &mut Lines) {
    let leader = view.state.members.get(&shard.leader);
    let electable: Vec<String> = shard.electable.iter().map(NodeId::to_string).collect();
    lines.field("cluster_epoch", shard.epoch);
    lines.field("cluster_leader", shard.leader);
    lines.field("cluster_leader_address", leader.map(client_address).unwrap_or_default());
    lines.field("cluster_leader_granted", u8::from(shard.granted == Granted::Yes));
    lines.field("cluster_electable", electable.join(","));
    lines.field("cluster_reports_needed", shard.reports_needed());
}

fn lease(control_plane: &ControlPlane, view: &ControlView, lines: &mut Lines) {
    let leads = view.state.shards.get(&view.shard).is_some_and(|shard| shard.leader == view.own);
    let state = match (leads, control_plane.lease.holds()) {
        (false, _) => "none",
        (true, true) => "held",
        (true, false) => "lapsed",
    };
    lines.field("cluster_lease", state);
    lines
        .field("cluster_lease_lapsed_ms", control_plane.lease.expired_for_ms().unwrap_or_default());
}

/// The failover's progress, and the result of the last one requested through this node.
pub(super) fn failover(node: &Node, lines: &mut Lines) {
    let control_plane = &node.replica.control_plane;
    let view = control_plane.view().filter(|_| node.topology().is_managed());
    let shard = view.as_ref().and_then(|view| view.state.shards.get(&view.shard));
    let present = shard.map(|shard| shard.epoch).unwrap_or_default();
    let is_under_way = control_plane.failovers.is_under_way(&control_plane.requests, present);
    let state = match view.as_deref().map_or(FailoverState::None, FailoverState::seen_in) {
        FailoverState::None if is_under_way => FailoverState::WaitingForSync,
        state => state,
    };
    lines.field("master_failover_state", state.name());
    if let Some(answer) = control_plane.failovers.last() {
        let text = answer.map_or_else(|error| error.to_string(), |done| done.to_string());
        lines.field("last_failover_result", text);
    }
}

fn name(node: Option<NodeId>) -> String {
    node.map_or(String::new(), |node| node.to_string())
}

#[cfg(test)]
mod tests {
    use trefoil_cluster::state::Granted;

    use crate::test_node;
    use crate::topology::testing::view_of_three;

    #[test]
    fn a_node_reports_the_cluster_state() {
        let mut node = test_node(1);
        let mut client = node.client();
        let alone = node.run(&mut client, "INFO cluster");
        assert!(alone.contains("# Cluster cluster_enabled:0 "), "{alone}");
        assert!(alone.ends_with(" cluster_managed:0"), "{alone}");
        node.node.replica.topology.set_managed(true);
        let mut view = view_of_three();
        let shard = view.state.shards.get_mut(&view.shard).expect("there is one");
        shard.granted = Granted::Revoked;
        node.node.replica.control_plane.set_view(view.into());
        let info = node.run(&mut client, "INFO cluster replication");
        for line in [
            "cluster_managed:1",
            "cluster_members:3",
            "cluster_voters:3",
            "cluster_is_voter:1",
            "cluster_control_term:6",
            "cluster_stage:damped",
            "cluster_epoch:4",
            "cluster_leader_address:127.0.0.1:7001",
            "cluster_leader_granted:0",
            "cluster_lease:held",
            "master_failover_state:failover-in-progress",
        ] {
            assert!(info.split(' ').any(|word| word == line), "{line}: {info}");
        }
    }
}
