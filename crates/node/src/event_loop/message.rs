//! The messages that an event loop receives in its mailbox.

use std::net::SocketAddr;

use trefoil_clock::NodeId;
use trefoil_replica::feed::change_slots::Target;

use super::environment::LinkId;
use super::socket::Socket;
use crate::auth::Trust;
use crate::mail::Mail;

/// A message to an event loop.
pub enum Message {
    /// A new client, which `client_counts` has already admitted for this worker.
    Accepted(Box<dyn Socket>, Box<Endpoints>),
    /// The thread of the changes slot with this id and stream has opened a connection.
    SlotConnected(Box<dyn Socket>, u64, Box<Target>),
    /// Mail from a worker or from another part of the node.
    Mail(Mail),
    /// The outcome of [`Environment::dial`](super::Environment::dial).
    Dialed(LinkId, Result<PeerSocket, String>),
    /// Another node has opened a forwarding link.
    Linked(PeerSocket, Box<Origin>),
    /// Send the last replies, and stop.
    Stop,
}

/// The protocol and role of a client port.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// RESP over TCP or TLS.
    Resp,
    /// RESP over a Unix socket.
    Unix,
    /// The Sentinel commands.
    Sentinel,
    /// The memcached protocols, which the socket translates to RESP.
    Memcache,
    /// The PostgreSQL protocol, which is not served by an event loop.
    Sql,
    /// Yjs editors. The loop passes their sockets on to its caller.
    WebSocket,
}

/// The two ends of a client connection.
pub struct Endpoints {
    /// The listener that accepted the connection.
    pub kind: ListenerKind,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that CLUSTER and SENTINEL replies give this client for this node's data.
    pub local: SocketAddr,
}

/// A connection to another node, after the peer handshake.
pub struct PeerSocket {
    /// The connection.
    pub socket: Box<dyn Socket>,
    /// Bytes that arrived together with the handshake.
    pub unread: Vec<u8>,
}

impl PeerSocket {
    /// A connection that has had no handshake.
    pub fn new(socket: impl Socket) -> PeerSocket {
        PeerSocket { socket: Box::new(socket), unread: Vec::new() }
    }
}

/// The source of an accepted forwarding link.
#[derive(Clone, Copy)]
pub struct Origin {
    /// The node that dialed.
    pub node: NodeId,
    /// How far the handshake has authenticated that node.
    pub trust: Trust,
    /// That node's address.
    pub peer: SocketAddr,
    /// This node's client address, which commands such as SESSION ROUTE report.
    pub local: SocketAddr,
}
