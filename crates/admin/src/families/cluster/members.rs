//! CLUSTER MEMBERS: the members and their health.

use trefoil_clock::NodeId;
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{Member, MemberKind, Shard};
use trefoil_commands::{Command, CommandError, Spec};
use trefoil_gossip::MemberState;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::control::state::MemberStatus;

use super::READ_ONLY;
use crate::families::control_request;
use crate::families::fields::{Fields, write_all};
use crate::topology::client_address;

pub(super) const MEMBERS: Command<NodeHandler> = Command::new(
    Spec {
        name: "members",
        since: "7.2.0",
        summary: "Lists the cluster's members and their states.",
        complexity: "O(N) in the number of members",
        ..READ_ONLY
    },
    members,
);

fn members(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let view = control_request::view(call)?;
    let view = call.worker.replica.view_for_client(view, call.session.record.local);
    let seen = call.worker.replica.control_plane.membership.seen();
    write_all(&mut call.reply(), &rows(&view, &seen));
    Ok(Flow::Continue)
}

/// One map for each member.
pub(super) fn rows(view: &ControlView, seen: &[MemberStatus]) -> Vec<Fields> {
    view.state.members.values().map(|member| row(view, member, seen)).collect()
}

fn row(view: &ControlView, member: &Member, seen: &[MemberStatus]) -> Fields {
    let node = member.node;
    let id = view.state.shard_of(node);
    let shard = view.state.shards.get(&id);
    let gossiped = seen.iter().find(|it| it.node == node);
    let mut fields = Fields::default();
    fields.text("node", node.to_string());
    fields.text("kind", member.kind.name());
    fields.text("vote", vote(view, node));
    fields.flag("leads", shard.is_some_and(|shard| shard.leader == node));
    fields.flag("electable", shard.is_some_and(|shard| shard.electable.contains(&node)));
    fields.text("address", client_address(member));
    fields.text("peers", member.addresses.peers.to_string());
    fields.text("region", member.location.region.as_str());
    fields.text("zone", member.location.zone.as_str());
    fields.number("generation", member.generation);
    let state = match gossiped.map(|it| it.state) {
        _ if node == view.own => "alive",
        Some(MemberState::Alive) => "alive",
        Some(MemberState::Suspect) => "suspect",
        Some(MemberState::Down) => "down",
        Some(MemberState::Left) => "left",
        None => "",
    };
    fields.text("state", state);
    fields.optional("silent-ms", view.silent_ms.get(&node).copied());
    let version = gossiped.and_then(|it| it.record.as_ref()).map(|it| it.metadata.version.as_str());
    fields.text("version", version.unwrap_or_default());
    fields.optional("shard", member.kind.has_data().then_some(id.0.into()));
    fields.optional("priority", member.kind.has_data().then(|| view.state.priority(node)));
    let may_succeed = |shard: &Shard| view.state.may_succeed(shard.leader, node);
    fields.flag("may-lead", member.kind == MemberKind::Data && shard.is_some_and(may_succeed));
    fields.text("name", view.state.name_of(node).unwrap_or_default());
    fields
}

fn vote(view: &ControlView, node: NodeId) -> &'static str {
    if view.voters.contains(&node) {
        "voter"
    } else if view.learners.contains(&node) {
        "learner"
    } else {
        ""
    }
}
