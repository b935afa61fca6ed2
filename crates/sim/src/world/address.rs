//! The addresses of the simulated hosts.

use std::net::{Ipv4Addr, SocketAddr};

use trefoil_clock::NodeId;
use trefoil_node::node::Node;

use super::{Host, OUTSIDE};

pub(crate) const CLIENT_PORT: u16 = 6379;
pub(crate) const PEER_PORT: u16 = 7379;

/// The hosts in one /24 network.
const SUBNET_HOSTS: usize = 250;

pub(crate) fn ip_of(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, (host / SUBNET_HOSTS) as u8, (host % SUBNET_HOSTS) as u8 + 1)
}

pub(crate) fn peer_address(host: Host) -> SocketAddr {
    (ip_of(host), PEER_PORT).into()
}

pub(super) fn client_address(host: Host) -> SocketAddr {
    (ip_of(host), CLIENT_PORT).into()
}

/// The machine with this IP address.
pub(crate) fn host_of(ip: &str) -> Option<Host> {
    let [10, 0, subnet, number] = ip.parse::<Ipv4Addr>().ok()?.octets() else { return None };
    let host = usize::from(subnet) * SUBNET_HOSTS + usize::from(number.checked_sub(1)?);
    (host < OUTSIDE).then_some(host)
}

/// Finds another node as the server does: through the replication link or a member list.
pub(super) fn host_of_node(own: &Node, other: NodeId) -> Option<Host> {
    if let Some((host, _)) = own.replica.region_leader_address(other) {
        return host_of(&host);
    }
    if own.topology().is_proxy() {
        return host_of(&own.proxy.view().addresses.get(&other)?.host());
    }
    let leader = own.replica.replication.leader().filter(|link| link.node == Some(other));
    let member = || {
        Some(own.replica.control_plane.view()?.state.members.get(&other)?.addresses.peers.host())
    };
    let replica = || Some(own.replica.merging.peer_addresses(other).into_iter().next()?.0);
    host_of(&leader.map(|link| link.host).or_else(member).or_else(replica)?)
}
