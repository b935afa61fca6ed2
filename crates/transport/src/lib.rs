//! Authenticated connections between nodes, all on the one TCP peer port, and the TLS layer that
//! clients use too.
//!
//! [`Connector`] dials and accepts connections of any [`LinkKind`]. [`Network`] builds a
//! best-effort message service on them, routed by node id. docs/formats/peer.md gives an overview.

mod acceptor;
pub mod announce;
pub mod certificates;
pub mod clock;
mod connector;
mod crypto;
pub mod descriptors;
mod dialer;
pub mod forward;
mod framed;
mod handshake;
mod links;
mod listener;
mod network;
mod owner;
pub mod pem;
pub mod pool;
pub mod probe;
pub mod reload;
pub mod resolver;
mod seal;
mod server_identity;
mod sightings;
pub mod socket;
pub mod status;
pub mod tcp;
mod tls;

use std::sync::{Arc, PoisonError, RwLock};

pub use trefoil_node::event_loop::write_some;
pub use trefoil_replica::control::network::{Introduction, Received, Rejection};
pub use trefoil_wire::peer::LinkKind;

pub use connector::Connector;
pub use crypto::crypto_provider;
pub use handshake::{Arrival, LinkError, PeerStream, TLS_ALERT};
pub use listener::PeerListener;
pub use network::Network;
pub use owner::Ends;
pub use resolver::locate;
pub use tls::PeerTls;

/// Wakes the thread that owns a [`Network`].
pub type Wake = Arc<dyn Fn() + Send + Sync>;

/// The value of a text parameter.
pub fn text(setting: &RwLock<Vec<u8>>) -> String {
    String::from_utf8_lossy(&setting.read().unwrap_or_else(PoisonError::into_inner)).into_owned()
}
