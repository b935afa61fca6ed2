//! Fetches the leader's positions of the feed slots for a follower whose disk is full. They come
//! with its status report, because the replication link is backed up with records.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use trefoil_node::node::Node;
use trefoil_status::report::Report;
use trefoil_transport::{Connector, LinkKind, status as link};

use crate::spawn::spawn;

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts a thread that lasts as long as the node.
pub(super) fn start(node: &Arc<Node>, connector: &Connector) -> Result<()> {
    let (node, connector) = (Arc::downgrade(node), connector.clone());
    let run = move || {
        while node.upgrade().map(|node| refresh(&node, &connector)).is_some() {
            std::thread::sleep(INTERVAL);
        }
    };
    spawn("slot-positions".into(), run).map(drop)
}

fn refresh(node: &Node, connector: &Connector) {
    if node.replica.needs_leader_slot_positions()
        && let Some(address) = link::leader_address(connector)
        && let Ok(mut stream) = link::dial(connector, &address, LinkKind::Status)
        && let Ok(reply) = link::receive(&mut stream)
        && let Some(positions) = Report::decode(&reply).slot_positions()
    {
        node.replica.on_leader_slot_positions(stream.peer.node, positions);
    }
}
