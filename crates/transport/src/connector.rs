//! This node's credentials for peer connections, and the handlers of incoming ones.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use trefoil_clock::{FeatureLevel, Identity, NodeId, SortedMap};
use trefoil_config::settings::Settings;
use trefoil_config::settings::secrets::SecretPair;
use trefoil_node::auth::Trust;
use trefoil_node::cluster_name;
use trefoil_node::node::Node;
use trefoil_node::peer_auth::{LocalAuth, signer};
use trefoil_wire::peer::{
    ClusterName, Credentials, HandshakeError, Handshaker, Hello, LinkKind, PEER_VERSIONS, Peer,
    SecretState, VersionRange,
};

use super::handshake::{HANDSHAKE_TIMEOUT, Handshake, LinkError};
use super::owner::LocalConnection;
use super::{Arrival, Ends, PeerStream, PeerTls};
use crate::socket::Transport;
use crate::tcp;

/// Long enough for one retransmitted SYN. A new attempt is faster than the kernel's backoff.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

pub(crate) const NEEDS_SECRET: &str = "this system cannot identify the user of a local connection, \
    so peers need a secret: set the same peer-secret or peer-secret-file on all nodes";

/// Runs on the acceptor thread, so it must only queue the connection and wake its owner.
type Handler<T> = Arc<dyn Fn(T) + Send + Sync>;

/// Dials and accepts authenticated peer connections. Clones share their state.
#[derive(Clone)]
pub struct Connector(Arc<Shared>, Naming);

/// The cluster name that a connector presents.
#[derive(Clone, Copy)]
enum Naming {
    Own,
    /// That of a member without a name, which links to any cluster.
    Unnamed,
}

struct Shared {
    identity: Identity,
    address: Option<SocketAddr>,
    /// Whether there are any peer secrets never changes.
    secrets: SecretPair,
    /// The rules for local peers until there is a node.
    first_local: LocalAuth,
    /// The cluster name until there is a node.
    first_name: ClusterName,
    tls: Option<PeerTls>,
    handlers: Mutex<SortedMap<LinkKind, Handler<PeerStream>>>,
    replication: OnceLock<Handler<Arrival>>,
    leader_address: Mutex<Option<(String, SocketAddr)>>,
    /// The manifest's required feature level, which applies until there is a node.
    stored_level: FeatureLevel,
    node: OnceLock<Arc<Node>>,
}

impl Connector {
    /// Creates the connector of a node. `stored_level` is the level that its data directory
    /// requires of peers, or `None` if the directory is new. `is_member` says that the node has
    /// joined a cluster.
    pub fn new(
        settings: &Settings,
        identity: Identity,
        stored_level: Option<FeatureLevel>,
        is_member: bool,
        address: Option<SocketAddr>,
        tls: Option<PeerTls>,
    ) -> Connector {
        let (is_new, stored_level) =
            (stored_level.is_none(), stored_level.unwrap_or(FeatureLevel::PREVIOUS));
        // An older directory gets this level only once its data has loaded.
        let stored_level = stored_level.max(FeatureLevel::PREVIOUS);
        let shared = Shared {
            identity,
            address,
            secrets: settings.peer_secret_pair(),
            first_local: LocalAuth::starting(settings, identity.cluster, is_new),
            first_name: cluster_name::starting(settings, is_member),
            tls,
            handlers: Mutex::default(),
            replication: OnceLock::new(),
            leader_address: Mutex::default(),
            stored_level,
            node: OnceLock::new(),
        };
        Connector(Arc::new(shared), Naming::Own)
    }

    /// A connector for a proxy's links to the other side of a migration, whose name may differ.
    #[must_use]
    pub fn without_cluster_name(&self) -> Connector {
        Connector(Arc::clone(&self.0), Naming::Unnamed)
    }

    /// This node's id.
    pub fn node(&self) -> NodeId {
        self.0.identity.node
    }

    /// Makes the node's feature level and users decide which peers are accepted.
    pub fn set_node(&self, node: &Arc<Node>) {
        self.0.node.get_or_init(|| Arc::clone(node));
    }

    /// The level below which peers are refused.
    pub fn required_level(&self) -> FeatureLevel {
        self.0.node.get().map_or(self.0.stored_level, |node| node.replica.feature_level.required())
    }

    /// The protocol versions that a link of this kind may have now.
    pub(super) fn versions(&self, kind: LinkKind) -> VersionRange {
        match kind {
            // Reports are harmless, and an old node must still be told when it has to stop serving.
            LinkKind::Status | LinkKind::Level | LinkKind::Control | LinkKind::Membership => {
                PEER_VERSIONS
            }
            // A proxy is no member, so the level rises without it. Its links carry no log records.
            LinkKind::Forward | LinkKind::Proxy => PEER_VERSIONS,
            LinkKind::Replication | LinkKind::Shard | LinkKind::Clock | LinkKind::History => {
                VersionRange::since(self.required_level())
            }
        }
    }

    /// The reason why a peer is too old for the feature level, if it is.
    pub(super) fn refusal(&self, peer: &Peer) -> Option<HandshakeError> {
        let (own, other) = (VersionRange::since(self.required_level()), peer.versions);
        (peer.version < own.min).then_some(HandshakeError::NoCommonVersion {
            node: peer.node,
            own,
            other,
        })
    }

    /// The address that the peer listener is bound to, if there is one.
    pub fn address(&self) -> Option<SocketAddr> {
        self.0.address
    }

    /// The peer TLS configuration, if links are encrypted.
    pub fn tls(&self) -> Option<PeerTls> {
        self.0.tls.clone()
    }

    /// The credentials for a replication link, whose driver runs the handshake.
    pub fn credentials(&self, ends: Option<Ends>) -> Credentials {
        self.credentials_from(&self.secrets(), ends)
    }

    pub(super) fn secrets(&self) -> Vec<Vec<u8>> {
        self.0.secrets.get()
    }

    fn credentials_from(&self, secrets: &[Vec<u8>], ends: Option<Ends>) -> Credentials {
        let name = match (self.1, self.0.node.get()) {
            (Naming::Own, Some(node)) => cluster_name::of(node),
            (Naming::Own, None) => self.0.first_name.clone(),
            (Naming::Unnamed, _) => ClusterName::default(),
        };
        Credentials::Named(name, Box::new(self.keys(secrets, ends)))
    }

    fn keys(&self, secrets: &[Vec<u8>], ends: Option<Ends>) -> Credentials {
        if !secrets.is_empty() {
            return Credentials::Secrets(secrets.iter().map(|secret| signer(secret)).collect());
        }
        if self.0.tls.is_some() {
            return Credentials::None;
        }
        let local =
            self.0.node.get().map_or_else(|| self.0.first_local.clone(), |it| LocalAuth::of(it));
        Credentials::Local(local.for_link(LocalConnection(ends)))
    }

    /// Whether there is a secret or TLS. Otherwise only loopback peers are accepted.
    pub(super) fn authenticates(&self) -> bool {
        !self.secrets().is_empty() || self.0.tls.is_some()
    }

    /// How far a link's handshake proves that the other end belongs to the cluster.
    pub fn trust(&self) -> Trust {
        if self.authenticates() { Trust::Member } else { Trust::Unverified }
    }

    /// The host name and peer address at which replication last reached a leader.
    pub(super) fn leader_address(&self) -> Option<(String, SocketAddr)> {
        self.0.leader_address.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records where the replication link has reached the leader, for other links to it.
    pub fn set_leader_address(&self, host: &str, address: SocketAddr) {
        *self.0.leader_address.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((host.to_owned(), address));
    }

    /// Sets the handler for authenticated connections of one kind. It must not block.
    pub fn on_accept(&self, kind: LinkKind, handler: impl Fn(PeerStream) + Send + Sync + 'static) {
        let mut handlers = self.0.handlers.lock().unwrap_or_else(PoisonError::into_inner);
        handlers.insert(kind, Arc::new(handler));
    }

    /// Sets the handler for replication connections, once. It must not block.
    pub fn on_replication(&self, handler: impl Fn(Arrival) + Send + Sync + 'static) {
        self.0.replication.get_or_init(|| Arc::new(handler));
    }

    pub(super) fn handler(&self, kind: LinkKind) -> Option<Handler<PeerStream>> {
        self.0.handlers.lock().unwrap_or_else(PoisonError::into_inner).get(&kind).cloned()
    }

    pub(super) fn replication_handler(&self) -> Option<&Handler<Arrival>> {
        self.0.replication.get()
    }

    /// Connects to `address`, one of the addresses of `host`, and authenticates both sides. Under
    /// TLS the peer's certificate must be valid for `host`. Blocks for up to 6.5 seconds.
    pub fn dial(
        &self,
        host: &str,
        address: SocketAddr,
        kind: LinkKind,
    ) -> Result<PeerStream, LinkError> {
        self.dial_within(host, address, kind, HANDSHAKE_TIMEOUT)
    }

    /// Like [`Connector::dial`]. Connecting and the handshake may each take up to `timeout`.
    pub fn dial_within(
        &self,
        host: &str,
        address: SocketAddr,
        kind: LinkKind,
        timeout: Duration,
    ) -> Result<PeerStream, LinkError> {
        if !self.authenticates() && !tcp::is_local(address.ip()) {
            let text = "connections between hosts need peer-secret or peer-tls-cert-file";
            return Err(LinkError::Refused(text.into()));
        }
        if !self.authenticates() && !trefoil_platform::HAS_SOCKET_OWNERS {
            return Err(LinkError::Refused(NEEDS_SECRET.into()));
        }
        let stream = std::net::TcpStream::connect_timeout(&address, CONNECT_TIMEOUT.min(timeout))?;
        stream.set_nonblocking(true)?;
        tcp::tune(&stream);
        let mut stream = TcpStream::from_std(stream);
        let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1));
        poll.registry().register(&mut stream, Token(0), Interest::READABLE | Interest::WRITABLE)?;
        let secrets = self.secrets();
        let credentials = self.credentials_from(&secrets, Ends::of(&stream));
        let transport = self.wrap_dialed(stream, host).map_err(LinkError::Refused)?;
        let mut hello = Vec::new();
        let own = self.hello(self.versions(kind));
        let handshaker = Handshaker::dial_for(kind, own, credentials, &mut hello);
        let mut handshake = Handshake::new(transport, handshaker, secrets, hello);
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(peer) = handshake.advance()? {
                poll.registry().deregister(handshake.transport.stream_mut())?;
                return Ok(handshake.into_stream(peer));
            }
            let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                return Err(LinkError::Unreachable("the handshake timed out".into()));
            };
            match poll.poll(&mut events, Some(left)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                other => other?,
            }
        }
    }

    /// Adds TLS, if it is configured, to a socket that is connected to `host`.
    pub fn wrap_dialed(&self, stream: TcpStream, host: &str) -> Result<Transport, String> {
        match &self.0.tls {
            None => Ok(Transport::Plain(stream)),
            Some(tls) => tls.dial(stream, host),
        }
    }

    /// Begins the listener's side of the handshake.
    pub(super) fn accept(&self, stream: TcpStream) -> Result<Handshake, String> {
        tcp::tune(&stream);
        let secrets = self.secrets();
        let credentials = self.credentials_from(&secrets, Ends::of(&stream));
        let transport = match &self.0.tls {
            None => Transport::Plain(stream),
            Some(tls) => tls.accept(stream)?,
        };
        let handshaker =
            Handshaker::accept(self.hello(VersionRange::since(self.required_level())), credentials);
        Ok(Handshake::new(transport, handshaker, secrets, Vec::new()))
    }

    /// The cluster id is the one at startup. Protocols that depend on it carry it in each message.
    fn hello(&self, versions: VersionRange) -> Hello {
        Hello {
            versions,
            node: self.0.identity.node,
            cluster: self.0.identity.cluster,
            nonce: rand::random(),
            client_port: 0,
            client_tls_port: 0,
            secret: SecretState::Unset,
        }
    }
}
