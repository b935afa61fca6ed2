//! Refuses the removal of a follower that the policies cannot do without.

use trefoil_clock::NodeId;
use trefoil_commands::CommandError;
use trefoil_node::node::Node;
use trefoil_replication::single_leader::Shortage;

/// Checks a step towards removing `removed` from the group of `node`.
pub(super) fn check(node: &Node, removed: NodeId) -> Result<(), CommandError> {
    let shortage = if node.topology().is_managed() {
        let view = node.replica.control_plane.view();
        view.and_then(|view| view.state.shortage_without(removed, &[]))
    } else {
        // Forgetting its only follower is how a REPLICAOF leader becomes a standalone node.
        let members = node.replica.replication.members();
        let rest = (members.len() > 1 && members.contains(&removed)).then(|| members.len() - 1);
        rest.and_then(|rest| Shortage::of_followers(node.replica.settings.policy().acks, rest))
    };
    shortage.map_or(Ok(()), |it| Err(CommandError::Detailed(format!("ERR {}", it.refusal()))))
}
