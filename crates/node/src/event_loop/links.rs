//! A worker's forwarding links: one to each node that it forwards to, and those that it accepted.
//!
//! A link is a peer connection that carries the streams of [`trefoil_wire::mux`]. Each starts with
//! a [`StreamHeader`], whose [`Purpose`] chooses its protocol.
//!
//! A link is read whenever it is readable, because the multiplexer bounds each stream's input.
//!
//! Both ends send heartbeats, and give up a link that stays silent. A blocked command has no other
//! timeout, and TCP would not notice a relay that acknowledges bytes without passing them on.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{NodeId, SortedMap};
use trefoil_wire::mux::{Event, Mux};

use super::stream::{SharedMux, Stream};
use super::stream_header::{Purpose, StreamClient, StreamHeader};
use crate::auth::{self, Trust};
use crate::event_loop::{
    Environment, LinkId, Origin, PeerSocket, Readiness, Socket, Token, write_some,
};
use crate::node::Node;
use crate::session::Login;

/// The token of a link is its id with this bit. The token of a client is its slab key.
const LINK_BIT: usize = 1 << (usize::BITS - 2);

const LINKS_MAX: usize = 1_024;
const READ_BYTES: usize = 256 << 10;
const HEARTBEAT_MS: u64 = 500;
/// A link without streams is closed after this time.
const IDLE_MS_MAX: u64 = 60_000;
/// A link without streams has only refusals to send. This bounds them if the peer doesn't read.
const REFUSAL_BYTES_MAX: usize = 16 << 20;

impl LinkId {
    /// The link that a token stands for, or `None` if it stands for a client.
    pub(super) fn from_token(token: Token) -> Option<LinkId> {
        (token.0 & LINK_BIT != 0).then_some(LinkId(token.0 & !LINK_BIT))
    }

    fn token(self) -> Token {
        Token(self.0 | LINK_BIT)
    }
}

/// The parameters of a new stream.
pub(super) struct StreamRequest<'a> {
    pub(super) to: NodeId,
    pub(super) purpose: Purpose,
    /// The user that the remote session runs as.
    pub(super) login: &'a Login,
    /// The client whose commands it carries.
    pub(super) client: Option<&'a StreamClient>,
    /// The key of the connection that receives the stream's events.
    pub(super) token: usize,
}

/// The events of one link.
pub(super) struct Activity {
    pub(super) mux: SharedMux,
    /// `None` if this worker dialed the link.
    pub(super) origin: Option<Origin>,
    pub(super) events: Vec<Event>,
}

enum Carrier {
    Dialing,
    Socket(Box<dyn Socket>),
    /// The link leads to this worker itself. Holds the other end, whose output is this end's input.
    Loopback(SharedMux),
    Failed(String),
}

struct Link {
    mux: SharedMux,
    carrier: Carrier,
    origin: Option<Origin>,
    /// Bytes that arrived together with the handshake.
    early: Vec<u8>,
    is_readable: bool,
    /// The socket has reported its end, so a short read doesn't mean that it is drained.
    has_ended: bool,
    is_write_blocked: bool,
    /// The node at the other end.
    peer: NodeId,
    /// For how long this worker has been running without reading a byte from the link.
    silent_ms: u64,
    /// When the link last had a stream, on the monotonic clock.
    used_ms: u64,
}

/// All links of one worker.
#[derive(Default)]
pub(super) struct Links {
    links: SortedMap<LinkId, Link>,
    /// The link that takes new streams to each node.
    current: SortedMap<NodeId, LinkId>,
    last_id: usize,
    /// When the last heartbeats were sent, on the monotonic clock.
    heartbeat_ms: u64,
    scratch: Vec<u8>,
}

impl Links {
    /// Opens a stream. A failure shows when the stream is read.
    pub(super) fn open(
        &mut self,
        node: &Node,
        request: &StreamRequest<'_>,
        environment: &mut dyn Environment,
    ) -> Stream {
        let StreamRequest { to, purpose, login, client, token } = *request;
        let (is_own, now_ms) = (to == node.id, environment.monotonic_ms());
        let id = match self.current.get(&to) {
            Some(id) if self.links.contains_key(id) => *id,
            _ if is_own => self.add_loopback(node.id, now_ms),
            _ => {
                let mux = SharedMux::new(Mux::dialer());
                let id = self.add(to, mux, Carrier::Dialing, None, now_ms);
                environment.dial(to, id);
                id
            }
        };
        self.current.insert(to, id);
        // A rerouting session logs in to other nodes, which may need the client's password.
        let passes_password = matches!(purpose, Purpose::Reroute(_) | Purpose::RerouteToShard(..))
            && login.password.is_some();
        let trust = if is_own && !passes_password { Trust::SameNode } else { environment.trust() };
        let credential = auth::credential(node, login, trust);
        let (user, client) = (login.name().into(), client.cloned());
        let header = StreamHeader { purpose, user, credential, client };
        let link = self.links.get_mut(&id).expect("it was just found or added");
        link.used_ms = now_ms;
        let stream = link.mux.lock().open(&header.encode(), token);
        link.mux.stream(stream)
    }

    fn add(
        &mut self,
        peer: NodeId,
        mux: SharedMux,
        carrier: Carrier,
        origin: Option<Origin>,
        now_ms: u64,
    ) -> LinkId {
        let link = Link {
            mux,
            carrier,
            origin,
            early: Vec::new(),
            is_readable: true,
            has_ended: false,
            is_write_blocked: false,
            peer,
            silent_ms: 0,
            used_ms: now_ms,
        };
        self.last_id += 1;
        self.links.insert(LinkId(self.last_id), link);
        LinkId(self.last_id)
    }

    fn add_loopback(&mut self, node: NodeId, now_ms: u64) -> LinkId {
        let (dialer, listener) = (SharedMux::new(Mux::dialer()), SharedMux::new(Mux::listener()));
        let local = (Ipv4Addr::LOCALHOST, 0).into();
        let origin = Origin { node, trust: Trust::SameNode, peer: local, local };
        self.add(node, listener.clone(), Carrier::Loopback(dialer.clone()), Some(origin), now_ms);
        self.add(node, dialer, Carrier::Loopback(listener), None, now_ms)
    }

    /// Gives a link its socket, or fails it.
    pub(super) fn on_connected(
        &mut self,
        id: LinkId,
        result: Result<PeerSocket, String>,
        environment: &mut dyn Environment,
    ) {
        let Some(link) = self.links.get_mut(&id) else { return };
        assert!(matches!(link.carrier, Carrier::Dialing), "a dial has one outcome");
        let registered = result.and_then(|PeerSocket { mut socket, unread }| {
            environment.register(id.token(), &mut *socket).map_err(|error| error.to_string())?;
            link.early = unread;
            link.mux.lock().allow_growth();
            if link.origin.is_none() {
                link.mux.lock().start_heartbeats();
            }
            Ok(socket)
        });
        link.carrier = registered.map_or_else(Carrier::Failed, Carrier::Socket);
    }

    pub(super) fn on_accepted(
        &mut self,
        socket: PeerSocket,
        origin: Origin,
        environment: &mut dyn Environment,
    ) {
        if self.links.len() >= LINKS_MAX {
            return tracing::warn!("peer {} rejected: too many forwarding links", origin.peer);
        }
        let mux = SharedMux::new(Mux::listener());
        let now_ms = environment.monotonic_ms();
        let id = self.add(origin.node, mux, Carrier::Dialing, Some(origin), now_ms);
        self.on_connected(id, Ok(socket), environment);
    }

    pub(super) fn on_ready(&mut self, id: LinkId, readiness: Readiness) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.has_ended |= readiness.closed;
        link.is_readable |= readiness.readable || link.has_ended;
        link.is_write_blocked &= !readiness.writable;
    }

    /// Whether [`Links::read`] has work that no poll event will announce.
    pub(super) fn has_input(&self) -> bool {
        self.links.values().any(Link::has_input)
    }

    /// Whether bytes are waiting for a socket.
    pub(super) fn has_output(&self) -> bool {
        self.links.values().any(|link| link.is_write_blocked)
    }

    /// Reads each readable link once, and removes those that have failed.
    pub(super) fn read(&mut self) -> Vec<Activity> {
        let mut activities = Vec::new();
        self.links.retain(|_, link| {
            if !link.has_input() {
                return true;
            }
            self.scratch.resize(READ_BYTES, 0);
            let mut events = Vec::new();
            let result = link.read(&mut self.scratch, &mut events);
            if let Err(error) = &result {
                link.mux.lock().fail(&error.to_string(), &mut events);
            }
            activities.push(Activity { mux: link.mux.clone(), origin: link.origin, events });
            result.is_ok()
        });
        activities
    }

    /// Sends the frames of all streams, normally with one system call per link.
    pub(super) fn write(&mut self) {
        for link in self.links.values_mut().filter(|link| !link.is_write_blocked) {
            let Carrier::Socket(socket) = &mut link.carrier else { continue };
            let mut mux = link.mux.lock();
            match mux.send(|bytes| write_some(&mut **socket, bytes)) {
                Ok(()) => {
                    link.is_write_blocked = !mux.unsent().is_empty() || socket.has_unsent();
                }
                // The peer's last replies say what it has done, so the link is read to its end.
                Err(_) => (link.is_readable, link.has_ended) = (true, true),
            }
        }
    }

    /// Queues the heartbeats, if they are due. Returns whether they were.
    pub(super) fn queue_heartbeats(&mut self, now_ms: u64) -> bool {
        // At multiples of the period, so that a tick that is a little early does not skip one.
        if now_ms / HEARTBEAT_MS == self.heartbeat_ms / HEARTBEAT_MS {
            return false;
        }
        self.heartbeat_ms = now_ms;
        for link in self.links.values().filter(|link| link.has_heartbeats()) {
            link.mux.lock().send_heartbeat();
        }
        true
    }

    /// Queues heartbeats, fails the links that have been silent for `timeout_ms`, and closes those
    /// that are no longer used.
    pub(super) fn on_tick(&mut self, now_ms: u64, timeout_ms: u64) {
        if !self.queue_heartbeats(now_ms) {
            return;
        }
        for link in self.links.values_mut().filter(|link| link.has_heartbeats()) {
            // Periods are counted, so that a stall of this worker is not blamed on the other end.
            link.silent_ms += HEARTBEAT_MS;
            if link.silent_ms >= timeout_ms && !is_planted(Defect::SilentLinkKept) {
                let (peer, seconds) = (link.peer, link.silent_ms / 1_000);
                tracing::warn!(
                    "closing a forwarding link with node {peer}: silent for {seconds} s"
                );
                link.carrier = Carrier::Failed("it is not responding".into());
            }
        }
        self.close_unused(now_ms);
    }

    fn close_unused(&mut self, now_ms: u64) {
        self.links.retain(|_, link| {
            let mux = link.mux.lock();
            if mux.streams() > 0 || matches!(link.carrier, Carrier::Loopback(_)) {
                link.used_ms = now_ms;
                return true;
            }
            let idle_ms = now_ms.saturating_sub(link.used_ms);
            match link.origin {
                // The dialer closes first, so that no new stream races with the close.
                Some(_) => idle_ms < 2 * IDLE_MS_MAX && mux.unsent().len() < REFUSAL_BYTES_MAX,
                None => idle_ms < IDLE_MS_MAX,
            }
        });
        self.current.retain(|_, id| self.links.contains_key(id));
    }
}

impl Link {
    /// Whether both ends send heartbeats. The dialer decides, because the blocking clients of a
    /// node's own threads send none.
    fn has_heartbeats(&self) -> bool {
        matches!(self.carrier, Carrier::Socket(_))
            && (self.origin.is_none() || self.mux.lock().has_received_heartbeat())
    }

    fn has_input(&self) -> bool {
        match &self.carrier {
            Carrier::Dialing => false,
            Carrier::Socket(_) => self.is_readable,
            Carrier::Loopback(other) => !other.lock().unsent().is_empty(),
            Carrier::Failed(_) => true,
        }
    }

    fn read(&mut self, scratch: &mut [u8], events: &mut Vec<Event>) -> io::Result<()> {
        let mut receive =
            |bytes: &[u8]| self.mux.lock().receive(bytes, events).map_err(io::Error::other);
        let socket = match &mut self.carrier {
            Carrier::Dialing => return Ok(()),
            Carrier::Failed(reason) => return Err(io::Error::other(reason.clone())),
            Carrier::Loopback(other) => {
                let mut other = other.lock();
                receive(other.unsent())?;
                let len = other.unsent().len();
                other.advance(len);
                return Ok(());
            }
            Carrier::Socket(socket) => socket,
        };
        receive(&std::mem::take(&mut self.early))?;
        let mut total = 0;
        while self.is_readable && total < READ_BYTES {
            match socket.read(scratch) {
                Ok(0) => return Err(io::Error::other("it has closed the connection")),
                Ok(len) => {
                    receive(&scratch[..len])?;
                    total += len;
                    self.silent_ms = 0;
                    self.is_readable =
                        len == scratch.len() || self.has_ended || socket.reads_in_pieces();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock && !self.has_ended => {
                    self.is_readable = false;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
