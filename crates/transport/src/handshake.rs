//! Drives the TLS and peer handshakes on a nonblocking socket.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_node::event_loop::write_some;
use trefoil_wire::peer::{HandshakeError, Handshaker, LinkKind, PEER_VERSIONS, Peer, VersionRange};

use crate::seal::Sealer;
use crate::socket::Transport;

/// The time allowed for both handshakes.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first bytes from a TLS client.
const TLS_HELLO: &[u8] = &[0x16, 3];
/// The first bytes from a TLS server that received plain text.
pub const TLS_ALERT: &[u8] = &[0x15, 3];

/// An authenticated, nonblocking connection that is not registered with any poll.
pub struct PeerStream {
    /// Read it once before waiting for events: TLS may have buffered data.
    pub transport: Transport,
    /// Bytes that arrived after the handshake.
    pub unread: Vec<u8>,
    /// The other node and the negotiated protocol version.
    pub peer: Peer,
    /// The other node's `cluster-name`.
    pub cluster_name: String,
    /// Protects the messages of a control or membership link, under the secret of the handshake.
    pub(crate) sealer: Sealer,
}

/// An accepted replication connection. TLS is established, but the peer handshake is left to the
/// replication driver, which knows the node's current cluster id.
pub struct Arrival {
    /// The connection.
    pub transport: Transport,
    /// All bytes received so far, starting with the hello.
    pub unread: Vec<u8>,
    /// The peer's address.
    pub from: SocketAddr,
}

/// The reason why no connection was established.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkError {
    /// A network failure, which a retry may get past.
    Unreachable(String),
    /// The nodes' versions or credentials do not match.
    Refused(String),
    /// The other end runs a release before the previous one.
    TooOld {
        /// The id that it claims.
        node: NodeId,
        /// The newest level that it supports.
        supported: FeatureLevel,
        /// The reason, with advice.
        text: String,
    },
    /// The other end has this node's id.
    SameNode,
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkError::Unreachable(text)
            | LinkError::Refused(text)
            | LinkError::TooOld { text, .. } => f.write_str(text),
            LinkError::SameNode => f.write_str(
                "the address leads to this node itself, or to a copy of its data directory",
            ),
        }
    }
}

impl std::error::Error for LinkError {}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> LinkError {
        match error.kind() {
            ErrorKind::InvalidData => LinkError::Refused(format!("TLS failed: {error}")),
            _ => LinkError::Unreachable(error.to_string()),
        }
    }
}

impl From<HandshakeError> for LinkError {
    fn from(error: HandshakeError) -> LinkError {
        match error {
            HandshakeError::SameNode { .. } => LinkError::SameNode,
            HandshakeError::NoCommonVersion { node, other, .. }
                if other.max < PEER_VERSIONS.min =>
            {
                LinkError::TooOld {
                    node,
                    supported: FeatureLevel(other.max),
                    text: error.to_string(),
                }
            }
            error => LinkError::Refused(error.to_string()),
        }
    }
}

/// A connection that is not yet authenticated. Methods return `None` if the socket would block.
pub(super) struct Handshake {
    pub(super) transport: Transport,
    handshaker: Handshaker,
    /// The secrets that `handshaker` was made with.
    secrets: Vec<Vec<u8>>,
    unread: Vec<u8>,
    unsent: Vec<u8>,
    has_received: bool,
    peer: Option<Peer>,
}

impl Handshake {
    /// `unsent` is the dialer's hello, or empty on the listening side.
    pub(super) fn new(
        transport: Transport,
        handshaker: Handshaker,
        secrets: Vec<Vec<u8>>,
        unsent: Vec<u8>,
    ) -> Handshake {
        Handshake {
            transport,
            handshaker,
            secrets,
            unread: Vec::new(),
            unsent,
            has_received: false,
            peer: None,
        }
    }

    /// Reads the dialer's hello without consuming or answering it.
    pub(super) fn requested_kind(&mut self) -> Result<Option<LinkKind>, LinkError> {
        self.flush()?;
        loop {
            let kind = Handshaker::requested_kind(&self.unread)?;
            if kind.is_some() || !self.receive()? {
                return Ok(kind);
            }
        }
    }

    /// See [`Handshaker::offer`].
    pub(super) fn offer(&mut self, versions: VersionRange) {
        self.handshaker.offer(versions);
    }

    /// Continues the handshake, and returns the peer once it is complete.
    pub(super) fn advance(&mut self) -> Result<Option<Peer>, LinkError> {
        loop {
            let progress = self.handshaker.read(&self.unread, &mut self.unsent);
            // A refusal is sent before its error is returned.
            let flushed = self.flush();
            let progress = progress?;
            flushed?;
            self.unread.drain(..progress.used);
            self.peer = self.peer.or(progress.peer);
            if self.peer.is_some() || !self.receive()? {
                let is_sent = self.unsent.is_empty() && !self.transport.has_buffered_output();
                return Ok(self.peer.filter(|_| is_sent));
            }
        }
    }

    pub(super) fn into_stream(self, peer: Peer) -> PeerStream {
        let sealer = Sealer::new(self.handshaker.secret_index().map(|at| &self.secrets[at][..]));
        let cluster_name = self.handshaker.other_cluster_name().to_owned();
        PeerStream { transport: self.transport, unread: self.unread, peer, cluster_name, sealer }
    }

    pub(super) fn into_arrival(self, from: SocketAddr) -> Arrival {
        Arrival { transport: self.transport, unread: self.unread, from }
    }

    fn flush(&mut self) -> io::Result<()> {
        let written = write_some(&mut self.transport, &self.unsent)?;
        self.unsent.drain(..written);
        Ok(())
    }

    /// Reads once. Returns false if the socket would block.
    fn receive(&mut self) -> Result<bool, LinkError> {
        let mut buffer = [0; 1024];
        let bytes = match self.transport.read(&mut buffer) {
            Ok(0) if self.transport.is_handshaking() => {
                let text = "it closed the connection during the TLS handshake; is \
                            peer-tls-cert-file set there?";
                return Err(LinkError::Unreachable(text.into()));
            }
            Ok(0) => return Err(LinkError::Unreachable("it closed the connection".into())),
            Ok(count) => &buffer[..count],
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(true),
            Err(error) => return Err(error.into()),
        };
        let is_first = !std::mem::replace(&mut self.has_received, true);
        if is_first && (bytes.starts_with(TLS_HELLO) || bytes.starts_with(TLS_ALERT)) {
            let text = "it uses TLS, but peer-tls-cert-file is not set on this node";
            return Err(LinkError::Refused(text.into()));
        }
        self.unread.extend_from_slice(bytes);
        Ok(true)
    }
}
