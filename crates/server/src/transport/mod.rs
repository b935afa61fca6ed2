//! Authenticated connections between nodes, all on the one TCP peer port.
//!
//! [`Connector`] dials and accepts connections of any [`LinkKind`]. [`Network`] builds a
//! best-effort message service on them, routed by node id. The format is in docs/formats/peer.md.

mod acceptor;
pub(crate) mod announce;
mod connector;
mod dialer;
pub(crate) mod forward;
mod framed;
mod handshake;
mod links;
mod listener;
mod network;
mod seal;
pub(crate) mod status;
mod tls;

use std::sync::{Arc, PoisonError, RwLock};

pub(crate) use trefoil_node::event_loop::write_some;
pub(crate) use trefoil_replica::control::network::{Introduction, Received, Rejection};
pub(crate) use trefoil_wire::peer::LinkKind;

pub(crate) use connector::Connector;
pub(crate) use handshake::{Arrival, PeerStream, TLS_ALERT};
pub(crate) use listener::PeerListener;
pub(crate) use network::Network;
pub(crate) use tls::PeerTls;

/// Wakes the thread that owns a [`Network`].
pub(crate) type Wake = Arc<dyn Fn() + Send + Sync>;

/// The value of a text parameter.
pub(crate) fn text(setting: &RwLock<Vec<u8>>) -> String {
    String::from_utf8_lossy(&setting.read().unwrap_or_else(PoisonError::into_inner)).into_owned()
}
