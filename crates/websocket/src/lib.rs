//! The WebSocket listener for Yjs editors (docs/documents.md, ADR 56).
//!
//! A [`Hub`] runs beside each worker's event loop. It translates the y-websocket and Hocuspocus
//! protocols to DOC commands, and sends them to that loop over in-memory connections. Forwarding,
//! quorums, sharding and ACLs therefore apply as they do to any client.
//!
//! The crate does no I/O and reads no clock: the server supplies sockets and the time.

mod access;
mod browser;
mod close;
pub mod frame;
pub mod handshake;
mod hub;
pub mod message;
mod pipe;
pub mod presence;
pub mod token;

pub use close::Close;
pub use hub::{Hub, Network, Now};

/// The longest key that an editor can open, in bytes.
pub const KEY_BYTES_MAX: usize = 1_024;
