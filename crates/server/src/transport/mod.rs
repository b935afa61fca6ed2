//! Authenticated connections between nodes, all on the one TCP peer port.
//!
//! [`Connector`] dials and accepts connections of any [`LinkKind`]. [`Network`] builds a
//! best-effort message service on them, routed by node id. The format is in docs/formats/peer.md.

mod acceptor;
pub(crate) mod announce;
mod connector;
mod dialer;
mod discovery;
pub(crate) mod forward;
mod framed;
mod handshake;
mod links;
mod listener;
mod network;
mod seal;
pub(crate) mod status;
mod tls;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock};

use trefoil_clock::NodeId;
pub(crate) use trefoil_node::event_loop::write_some;
pub(crate) use trefoil_wire::peer::LinkKind;

pub(crate) use connector::{Connector, secret};
pub(crate) use discovery::Discovery;
pub(crate) use handshake::{Arrival, PeerStream, TLS_ALERT};
pub(crate) use links::{Introduction, Received, Rejection};
pub(crate) use listener::PeerListener;
pub(crate) use network::Network;
pub(crate) use tls::PeerTls;

/// Wakes the thread that owns a [`Network`].
pub(crate) type Wake = Arc<dyn Fn() + Send + Sync>;

/// The virtual address under which gossip knows a node. It encodes the node id, which is what the
/// network routes by, and is never dialed.
pub(crate) fn gossip_address(node: NodeId) -> SocketAddr {
    (Ipv6Addr::from_bits(node.0), 0).into()
}

/// The inverse of [`gossip_address`].
pub(crate) fn gossip_node(address: SocketAddr) -> NodeId {
    match address.ip() {
        IpAddr::V4(ip) => NodeId(ip.to_bits().into()),
        IpAddr::V6(ip) => NodeId(ip.to_bits()),
    }
}

/// The value of a text parameter.
pub(crate) fn text(setting: &RwLock<Vec<u8>>) -> String {
    String::from_utf8_lossy(&setting.read().unwrap_or_else(PoisonError::into_inner)).into_owned()
}
