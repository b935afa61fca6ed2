//! The parts of REPLICATION VERIFY and REPLICATION REPAIR that concern a leader's followers.

use std::sync::Arc;

use trefoil_clock::NodeId;
use trefoil_commands::CommandError;
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replica::repair::follower_comparison::{Compared, Obstacle, PassResult, describe_part};
use trefoil_replica::single_leader::replication::LinkState;
use trefoil_store::sample::CATALOG_PART;
use trefoil_wire::refusal::Refusal;

use crate::families::fields::Fields;
use crate::topology::client_ports;

/// One row for each follower, once they are compared. `request` is `None` in the first call.
pub(super) fn rows(
    node: &Node,
    request: &mut Option<u64>,
) -> Result<Option<Vec<Fields>>, CommandError> {
    let is_alone = node.replica.replication.followers().is_empty() && !node.topology().is_managed();
    let comparison = &node.replica.follower_comparison;
    let result = match node.replica.replication.is_leading() {
        false => PassResult::NotLeader,
        true if is_alone => PassResult::Ended(Vec::new()),
        true => comparison.result(*request.get_or_insert_with(|| comparison.request())),
    };
    match result {
        PassResult::Pending => Ok(None),
        PassResult::Ended(followers) => {
            Ok(Some(followers.iter().map(|(id, compared)| row(node, *id, compared)).collect()))
        }
        PassResult::NotLeader if node.topology().merges() => {
            Err(Refusal::RunOnRegionLeader.with(&[&"VERIFY"]).into())
        }
        PassResult::NotLeader => Err(Refusal::RunOnLeader.with(&[&"VERIFY"]).into()),
    }
}

fn row(node: &Node, follower: NodeId, compared: &Compared) -> Fields {
    let state = match compared.obstacle {
        _ if compared.differs.is_some() => "differs",
        Some(Obstacle::Offline | Obstacle::Silent) => "down",
        Some(Obstacle::Busy) => "busy",
        None => "same",
    };
    let mut fields = Fields::default();
    if node.topology().merges() {
        let map = node.replica.members();
        fields.text("region", map.name(map.own()));
    }
    fields.text("state", state);
    fields.number("same-stripes", compared.same_stripes.into());
    fields.number("busy-stripes", CATALOG_PART.saturating_sub(compared.parts).into());
    fields.text("node", follower.to_string());
    if let Some(part) = compared.differs {
        fields.text("differs-in", describe_part(part));
        fields.text("variant", format!("{:016x}", compared.variant));
    }
    if let Some(obstacle) = compared.obstacle {
        fields.text("unverified", obstacle.text());
    }
    fields
}

/// REPAIR NODE: this node's role, and the leader or the followers that it is linked to.
pub(super) fn describe(call: &mut NodeCall<'_>) -> Flow {
    let node = Arc::clone(&call.worker.node);
    let mut fields = Fields::default();
    fields.text("node", node.replica.replication.identity().node.to_string());
    fields.flag("merges", node.topology().merges());
    fields.flag("managed", node.topology().is_managed());
    fields.flag("leading", node.replica.replication.is_leading());
    fields.flag("resyncing", node.replica.follower_comparison.resync_from().is_some());
    if let Some(leader) = client_ports(call).leader() {
        fields.text("leader", leader.node.map(|it| it.to_string()).unwrap_or_default());
        fields.text("host", leader.host.as_str());
        fields.number("port", leader.port.into());
        fields.flag("streaming", leader.state == LinkState::Streaming);
    }
    fields.flag("ready", node.replica.replication.is_ready());
    let followers = client_ports(call).followers();
    let followers = followers.iter().map(|row| {
        let mut fields = Fields::default();
        fields.text("node", row.node.to_string());
        fields.text("host", row.ip.map(|ip| ip.to_string()).unwrap_or_default());
        fields.number("port", row.port.into());
        fields
    });
    fields.maps("followers", followers.collect());
    fields.write(&mut call.reply());
    Flow::Continue
}

/// REPAIR RESYNC leader: starts to replace this follower's data with that leader's.
pub(super) fn resync(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let node = Arc::clone(&call.worker.node);
    let link = node.replica.replication.leader().filter(|link| link.state == LinkState::Streaming);
    let is_named = |leader: &NodeId| leader.to_string().as_bytes() == call.args.get(3);
    let leader = link.and_then(|link| link.node).filter(is_named).ok_or(CommandError::Other(
        "ERR this node is not receiving the log of that leader; nothing was changed",
    ))?;
    node.replica.follower_comparison.request_resync(leader);
    call.reply().ok();
    Ok(Flow::Continue)
}
