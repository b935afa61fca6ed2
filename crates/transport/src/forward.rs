//! Finds another node's peer address, and dials it.

use std::net::SocketAddr;
use std::time::Duration;

use trefoil_clock::NodeId;
use trefoil_node::node::Node;

use super::{Connector, LinkKind, PeerStream, locate};

/// Connects to the peer port at which replication reaches node `to`. Blocks.
pub fn dial(
    connector: &Connector,
    node: &Node,
    to: NodeId,
    timeout: Duration,
) -> Result<PeerStream, String> {
    dial_for(LinkKind::Forward, connector, node, to, timeout)
}

/// Like [`dial`], for any kind of link.
pub fn dial_for(
    kind: LinkKind,
    connector: &Connector,
    node: &Node,
    to: NodeId,
    timeout: Duration,
) -> Result<PeerStream, String> {
    let is_outside = node.proxy.view().is_outside(to);
    let connector = if is_outside { &connector.without_cluster_name() } else { connector };
    dial_any(kind, connector, addresses(connector, node, to), to, timeout)
}

/// Like [`dial`], at a known host and peer port.
pub fn dial_at(
    connector: &Connector,
    address: (String, u16),
    to: NodeId,
    timeout: Duration,
) -> Result<PeerStream, String> {
    dial_any(LinkKind::Forward, connector, resolve(address).collect(), to, timeout)
}

fn dial_any(
    kind: LinkKind,
    connector: &Connector,
    addresses: Vec<(String, SocketAddr)>,
    to: NodeId,
    timeout: Duration,
) -> Result<PeerStream, String> {
    let mut failure = "its peer address is not known".to_owned();
    for (host, address) in addresses {
        failure = match connector.dial_within(&host, address, kind, timeout) {
            Ok(stream) if stream.peer.node == to => return Ok(stream),
            Ok(_) => format!("{address} belongs to another node"),
            Err(error) => format!("{address}: {error}"),
        };
    }
    Err(failure)
}

fn addresses(connector: &Connector, node: &Node, to: NodeId) -> Vec<(String, SocketAddr)> {
    if let Some(address) = node.replica.region_leader_address(to) {
        return resolve(address).collect();
    }
    if node.topology().is_proxy() {
        let address = node.proxy.view().address_of(to).map(|it| (it.host(), it.port()));
        return address.into_iter().flat_map(resolve).collect();
    }
    // A read replica's replication link may lead to a follower.
    let view = node.replica.control_plane.view().filter(|_| node.topology().is_read_replica());
    if view.is_none()
        && node.replica.replication.leader().is_some_and(|leader| leader.node == Some(to))
    {
        return connector.leader_address().into_iter().collect();
    }
    let names = node.replica.merging.peer_addresses(to).into_iter();
    let table = node.replica.sharding.table();
    let leader = table.iter().flat_map(|it| it.leaders.values()).filter(|it| it.node == to);
    let member = view.as_ref().and_then(|view| view.state.members.get(&to));
    let known = member.map(|it| &it.addresses).into_iter().chain(leader.map(|it| &it.addresses));
    let names = names.chain(known.take(1).map(|it| (it.peers.host(), it.peers.port())));
    names.flat_map(resolve).collect()
}

fn resolve((host, port): (String, u16)) -> impl Iterator<Item = (String, SocketAddr)> {
    let found = locate(&host, port).unwrap_or_default().into_iter();
    found.map(move |address| (host.clone(), address))
}
