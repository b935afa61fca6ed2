//! CLUSTER VIEW: this node's copy of the cluster state, as used by `trefoil status`.
//!
//! Later releases may add fields. Those that only one node knows, such as the lease's expiry, are
//! nil or 0 on other nodes.

use trefoil_clock::NodeId;
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{Granted, KeyspacePolicy, PolicyOrigin, Shard};
use trefoil_commands::{Command, CommandError, Flags, Spec};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::{READ_ONLY, members, shards};
use crate::families::control_request;
use crate::families::failover::describe_stage;
use crate::families::fields::Fields;

pub(super) const VIEW: Command<NodeHandler> = Command::new(
    Spec {
        name: "view",
        flags: READ_ONLY.flags.with(Flags::ADMIN).with(Flags::NOSCRIPT),
        since: "7.2.0",
        summary: "Returns this node's view of the control plane state.",
        complexity: "O(N) in the number of members",
        ..READ_ONLY
    },
    view,
);

fn view(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let view = control_request::view(call)?;
    let view = call.worker.replica.view_for_client(view, call.session.record.local);
    describe(&call.worker.node, &view).write(&mut call.reply());
    Ok(Flow::Continue)
}

/// The reply of CLUSTER VIEW.
pub(in crate::families) fn describe(node: &Node, view: &ControlView) -> Fields {
    let control_plane = &node.replica.control_plane;
    let now_ms = control_plane.lease.now_ms();
    let since = |shard: &Shard| control_plane.epoch_age_ms(shard.epoch);
    let seen = control_plane.membership.seen();
    let mut fields = of_view(view, node.topology().is_managed(), now_ms, since);
    fields.maps("members", members::rows(view, &seen));
    fields.optional("lapsed-ms", control_plane.lease.expired_for_ms());
    fields.number("own-shard", view.shard.0.into());
    let state = Some(&view.state).filter(|state| state.sharding.is_enabled());
    fields.map("sharding", state.map(shards::describe));
    fields
}

fn of_view(
    view: &ControlView,
    managed: bool,
    now_ms: u64,
    since: impl Fn(&Shard) -> Option<u64>,
) -> Fields {
    let state = &view.state;
    let mut fields = Fields::default();
    fields.text("own", view.own.to_string());
    fields.text("cluster", state.cluster.to_string());
    fields.flag("managed", managed);
    fields.text("raft-leader", name(view.raft_leader));
    fields.number("term", view.term.0);
    fields.number("index", view.index.0);
    fields.number("voters-wanted", u64::from(state.voters));
    fields.list("voters", names(&view.voters));
    fields.list("learners", names(&view.learners));
    fields.list("barred", names(&state.barred));
    fields.list("leader-zones", state.placement.leader_zones.clone());
    let (stage, detail) =
        view.stage.map_or(("", String::new()), |stage| describe_stage(stage, now_ms));
    fields.text("stage", stage);
    fields.text("stage-detail", detail);
    let damped_ms = view.damped_until_ms.map(|until_ms| until_ms.saturating_sub(now_ms));
    fields.optional("damped-ms", damped_ms.filter(|&ms| ms > 0));
    let in_shard =
        |(name, policy): (&String, _)| of_keyspace(name, state.adapt(policy, view.shard));
    fields.maps("keyspaces", state.keyspaces.iter().map(in_shard).collect());
    let of_shard = |(id, shard): (&trefoil_clock::ShardId, &Shard)| {
        let mut fields = of_shard(shard, since(shard).filter(|_| *id == view.shard));
        fields.number("shard", u64::from(id.0));
        fields
    };
    fields.maps("shards", state.shards.iter().map(of_shard).collect());
    fields
}

fn of_keyspace(name: &str, policy: KeyspacePolicy) -> Fields {
    let mut fields = Fields::default();
    fields.text("name", name);
    fields.text("acks", policy.acks.acks.to_string());
    fields.text("ack-level", policy.acks.level.name());
    fields.text("on-lost-acks", policy.acks.on_lost.name());
    fields.flag("chosen", policy.origin == PolicyOrigin::Chosen);
    fields.text("failover", policy.failover.name());
    fields.optional("max-loss", policy.max_loss);
    fields
}

fn of_shard(shard: &Shard, since_ms: Option<u64>) -> Fields {
    let mut fields = Fields::default();
    fields.number("epoch", shard.epoch.0);
    fields.text("leader", shard.leader.to_string());
    fields.flag("granted", shard.granted == Granted::Yes);
    fields.optional("since-ms", since_ms);
    fields.list("electable", names(&shard.electable));
    fields.text("acks", shard.acks.to_string());
    fields.number("reports-needed", shard.reports_needed() as u64);
    fields.list(
        "reigns",
        shard.grants.iter().map(|it| format!("{} {}", it.epoch, it.leader)).collect(),
    );
    fields
}

fn name(node: Option<NodeId>) -> String {
    node.map_or(String::new(), |node| node.to_string())
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
    nodes.into_iter().map(NodeId::to_string).collect()
}

#[cfg(test)]
mod tests {
    use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};

    use super::*;
    use crate::test_node;
    use crate::topology::testing::view_of_three;

    #[test]
    fn the_view_reports_the_whole_cluster_state() {
        let mut reply = ReplyBuf::new();
        let fields = of_view(&view_of_three(), true, 400, |_| Some(12));
        fields.write(&mut Reply::new(&mut reply, Protocol::Resp2));
        let reply =
            String::from_utf8_lossy(reply.next_slice(reply.position())).replace("\r\n", " ");
        let id = |node: u128| NodeId(node).to_string();
        for part in [
            format!("$11 raft-leader $32 {}", id(2)),
            "$5 stage $6 damped $12 stage-detail $68 the next failover is delayed by 500 ms because of repeated failovers"
                .into(),
            format!(
                "$9 electable *2 $32 {} $32 {} $4 acks $4 sync $14 reports-needed :1",
                id(1),
                id(2)
            ),
            "$8 since-ms :12".into(),
            "$4 acks $11 semi-sync:1 $9 ack-level $8 received".into(),
        ] {
            assert!(reply.contains(&part), "{part:?} in {reply}");
        }
    }

    #[test]
    fn a_node_without_the_cluster_state_reports_an_error() {
        let mut node = test_node(1);
        let mut client = node.client();
        let answer = node.run(&mut client, "CLUSTER VIEW");
        assert!(answer.starts_with("-LOADING"), "{answer}");
        node.node.replica.control_plane.set_view(view_of_three().into());
        let answer = node.run(&mut client, "CLUSTER VIEW");
        assert!(answer.contains("$7 managed :0"), "{answer}");
        let witness = "$4 kind $7 witness $4 vote $5 voter $5 leads :0 $9 electable :0 $7 address $0  \
                       $5 peers $14 127.0.0.1:9003";
        assert!(answer.contains(witness) && answer.contains("$9 silent-ms :40"), "{answer}");
    }
}
