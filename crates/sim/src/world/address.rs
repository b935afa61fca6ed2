//! The addresses of the simulated hosts.

use std::net::{Ipv4Addr, SocketAddr};

use trefoil_clock::NodeId;
use trefoil_node::node::Node;

use super::{Host, OUTSIDE};

pub(crate) const CLIENT_PORT: u16 = 6379;
pub(crate) const PEER_PORT: u16 = 7379;

pub(crate) fn ip_of(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, host as u8 + 1)
}

pub(crate) fn peer_address(host: Host) -> SocketAddr {
    (ip_of(host), PEER_PORT).into()
}

pub(super) fn client_address(host: Host) -> SocketAddr {
    (ip_of(host), CLIENT_PORT).into()
}

/// The machine with this IP address.
pub(crate) fn host_of(ip: &str) -> Option<Host> {
    let number: usize = ip.strip_prefix("10.0.0.")?.parse().ok()?;
    number.checked_sub(1).filter(|host| *host < OUTSIDE)
}

/// Finds another node as the server does: through the replication link or a member list.
pub(super) fn host_of_node(own: &Node, other: NodeId) -> Option<Host> {
    let leader = own.replication.leader().filter(|link| link.node == Some(other));
    let member =
        || Some(own.control_plane.view()?.state.members.get(&other)?.addresses.peers.host());
    let replica = || Some(own.regions.as_ref()?.peer_addresses(other).into_iter().next()?.0);
    host_of(&leader.map(|link| link.host).or_else(member).or_else(replica)?)
}
