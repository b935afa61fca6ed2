//! REPLICATION PEER: returns the peer port to a follower that only knows the client port.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{AclExemption, Command, Spec, Traits};
use trefoil_node::worker::{Flow, NodeHandler};

use super::ABOUT;

pub(super) const PEER: Command<NodeHandler> = Command::new(
    Spec {
        name: "peer",
        arity: 2,
        summary: "Returns the peer port, or 0 if it is disabled.",
        traits: Traits::FOLLOWER_HANDSHAKE,
        acl_exemption: AclExemption::Delegated,
        ..ABOUT
    },
    |call| {
        let port = call.worker.replica.replication.peer_port.load(Relaxed);
        call.reply().integer(i64::from(port));
        Ok(Flow::Continue)
    },
);

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use crate::test_node;

    #[test]
    fn the_peer_port_is_reported() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.node.replica.replication.peer_port.store(7_379, Relaxed);
        node.check(&mut client, &[("REPLICATION PEER", ":7379")]);
    }
}
