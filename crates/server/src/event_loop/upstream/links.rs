//! A worker's forwarding links: one to each node that it forwards to, and those that it accepted.
//!
//! A link is read whenever it is readable, because the multiplexer bounds each stream's input.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use mio::{Interest, Registry, Token};
use socket2::{SockRef, TcpKeepalive};
use trefoil_clock::NodeId;
use trefoil_node::auth::{self, Trust};
use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_node::table::Names;
use trefoil_wire::mux::{Event, Mux};

use crate::event_loop::transport::{SharedMux, Stream};
use crate::event_loop::{Mailbox, Message, Transport};
use crate::transport::forward::{Purpose, StreamHeader, dial};
use crate::transport::{Connector, PeerStream, write_some};

/// The poll token of a link is its id with this bit.
pub(in crate::event_loop) const LINK: usize = 1 << (usize::BITS - 2);

const LINKS_MAX: usize = 1_024;
const READ_BYTES: usize = 256 << 10;
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// If a link stays silent this long after a stream was opened, later streams get a new link.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A link without streams is closed after this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A link without streams has only refusals to send. This bounds them if the peer doesn't read.
const REFUSAL_BYTES_MAX: usize = 16 << 20;

/// The other end of an accepted link.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) node: NodeId,
    pub(super) trust: Trust,
    pub(super) peer: SocketAddr,
    pub(super) local: SocketAddr,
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
    Socket(Transport),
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
    silent_since: Option<Instant>,
    used_at: Instant,
}

/// All links of one worker.
pub(in crate::event_loop) struct Links {
    pub(in crate::event_loop) connector: Connector,
    mailbox: Arc<Mailbox>,
    links: BTreeMap<usize, Link>,
    /// The link that takes new streams to each node.
    current: BTreeMap<NodeId, usize>,
    last_id: usize,
    checked_s: u32,
    scratch: Vec<u8>,
}

impl Links {
    pub(in crate::event_loop) fn new(connector: Connector, mailbox: Arc<Mailbox>) -> Links {
        let (links, current) = Default::default();
        Links { connector, mailbox, links, current, last_id: 0, checked_s: 0, scratch: Vec::new() }
    }

    /// Opens a stream as `login`'s user. A failure shows when the stream is read.
    pub(super) fn open(
        &mut self,
        node: &Arc<Node>,
        to: NodeId,
        (purpose, names): (Purpose, Names),
        login: &Login,
        token: usize,
    ) -> Stream {
        let is_own = to == self.connector.node();
        let is_usable =
            |link: &Link| is_own || link.silent_since.is_none_or(|at| at.elapsed() < SILENCE_MAX);
        let id = match self.current.get(&to) {
            Some(id) if self.links.get(id).is_some_and(is_usable) => *id,
            _ if is_own => self.add_loopback(),
            _ => self.start_dialing(node, to),
        };
        self.current.insert(to, id);
        let trust = if is_own { Trust::SameNode } else { self.connector.trust() };
        let credential = auth::credential(node, login, trust);
        let header = StreamHeader { purpose, user: login.name().into(), credential, names };
        let link = self.links.get_mut(&id).expect("it was just found or added");
        link.used_at = Instant::now();
        link.silent_since.get_or_insert(link.used_at);
        let stream = link.mux.lock().open(&header.encode(), token);
        link.mux.stream(stream)
    }

    fn add(&mut self, mux: SharedMux, carrier: Carrier, origin: Option<Origin>) -> usize {
        let link = Link {
            mux,
            carrier,
            origin,
            early: Vec::new(),
            is_readable: true,
            has_ended: false,
            is_write_blocked: false,
            silent_since: None,
            used_at: Instant::now(),
        };
        self.last_id += 1;
        self.links.insert(self.last_id, link);
        self.last_id
    }

    fn add_loopback(&mut self) -> usize {
        let (dialer, listener) = (SharedMux::new(Mux::dialer()), SharedMux::new(Mux::listener()));
        let (node, local) = (self.connector.node(), (Ipv4Addr::LOCALHOST, 0).into());
        let origin = Origin { node, trust: Trust::SameNode, peer: local, local };
        self.add(listener.clone(), Carrier::Loopback(dialer.clone()), Some(origin));
        self.add(dialer, Carrier::Loopback(listener), None)
    }

    fn start_dialing(&mut self, node: &Arc<Node>, to: NodeId) -> usize {
        let id = self.add(SharedMux::new(Mux::dialer()), Carrier::Dialing, None);
        let (connector, node, mailbox) =
            (self.connector.clone(), Arc::clone(node), Arc::clone(&self.mailbox));
        let run = move || {
            let dialed = dial(&connector, &node, to, DIAL_TIMEOUT);
            mailbox.send(Message::Dialed(id, dialed.map(Box::new)));
        };
        if let Err(error) = thread::Builder::new().name("forward-dial".into()).spawn(run) {
            self.mailbox.send(Message::Dialed(id, Err(error.to_string())));
        }
        id
    }

    /// Gives a link its socket, or fails it.
    pub(in crate::event_loop) fn on_connected(
        &mut self,
        id: usize,
        result: Result<Box<PeerStream>, String>,
        registry: &Registry,
    ) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let attached = result
            .and_then(|stream| link.attach(*stream, id, registry).map_err(|it| it.to_string()));
        if let Err(reason) = attached {
            link.carrier = Carrier::Failed(reason);
        }
    }

    pub(in crate::event_loop) fn on_accepted(
        &mut self,
        mut stream: Box<PeerStream>,
        client_port: u16,
        registry: &Registry,
    ) {
        let socket = stream.transport.stream_mut();
        let (Ok(peer), Ok(local)) = (socket.peer_addr(), socket.local_addr()) else { return };
        if self.links.len() >= LINKS_MAX {
            return tracing::warn!("peer {peer} rejected: too many forwarding links");
        }
        // Commands such as SESSION ROUTE report the session's local address to clients.
        let local = SocketAddr::new(local.ip(), client_port);
        let origin = Origin { node: stream.peer.node, trust: self.connector.trust(), peer, local };
        let id = self.add(SharedMux::new(Mux::listener()), Carrier::Dialing, Some(origin));
        self.on_connected(id, Ok(stream), registry);
    }

    pub(in crate::event_loop) fn on_event(&mut self, id: usize, event: &mio::event::Event) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.has_ended |= event.is_read_closed() || event.is_error();
        link.is_readable |= event.is_readable() || link.has_ended;
        link.is_write_blocked &= !event.is_writable();
    }

    /// Whether [`Links::read`] has work that no poll event will announce.
    pub(in crate::event_loop) fn has_input(&self) -> bool {
        self.links.values().any(Link::has_input)
    }

    /// Whether bytes are waiting for a socket.
    pub(in crate::event_loop) fn has_output(&self) -> bool {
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
    pub(in crate::event_loop) fn write(&mut self) {
        for link in self.links.values_mut().filter(|link| !link.is_write_blocked) {
            let Carrier::Socket(transport) = &mut link.carrier else { continue };
            let mut mux = link.mux.lock();
            match write_some(transport, mux.unsent()) {
                Ok(written) => {
                    mux.advance(written);
                    link.is_write_blocked = !mux.unsent().is_empty() || transport.holds_back();
                }
                // The peer's last replies say what it has done, so the link is read to its end.
                Err(_) => (link.is_readable, link.has_ended) = (true, true),
            }
        }
    }

    /// Closes the links that are no longer used, once a second.
    pub(in crate::event_loop) fn close_unused(&mut self, now_s: u32) {
        if std::mem::replace(&mut self.checked_s, now_s) == now_s {
            return;
        }
        self.links.retain(|id, link| {
            let mux = link.mux.lock();
            if mux.streams() > 0 || matches!(link.carrier, Carrier::Loopback(_)) {
                link.used_at = Instant::now();
                return true;
            }
            let idle = link.used_at.elapsed();
            match link.origin {
                // The dialer closes first, so that no new stream races with the close.
                Some(_) => idle < 2 * IDLE_MAX && mux.unsent().len() < REFUSAL_BYTES_MAX,
                None => idle < IDLE_MAX && self.current.values().any(|current| current == id),
            }
        });
        self.current.retain(|_, id| self.links.contains_key(id));
    }
}

impl Link {
    fn attach(&mut self, stream: PeerStream, id: usize, registry: &Registry) -> io::Result<()> {
        let PeerStream { mut transport, unread, .. } = stream;
        let socket = transport.stream_mut();
        // Ends the blocked commands of a node whose host has vanished.
        let keepalive = TcpKeepalive::new().with_time(IDLE_MAX).with_interval(DIAL_TIMEOUT);
        SockRef::from(&*socket).set_tcp_keepalive(&keepalive)?;
        registry.register(socket, Token(id | LINK), Interest::READABLE | Interest::WRITABLE)?;
        (self.carrier, self.early) = (Carrier::Socket(transport), unread);
        Ok(())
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
        let transport = match &mut self.carrier {
            Carrier::Dialing => return Ok(()),
            Carrier::Failed(reason) => return Err(io::Error::other(reason.clone())),
            Carrier::Loopback(other) => {
                let mut other = other.lock();
                receive(other.unsent())?;
                let len = other.unsent().len();
                other.advance(len);
                return Ok(());
            }
            Carrier::Socket(transport) => transport,
        };
        receive(&std::mem::take(&mut self.early))?;
        let mut total = 0;
        while self.is_readable && total < READ_BYTES {
            match transport.read(scratch) {
                Ok(0) => return Err(io::Error::other("it has closed the connection")),
                Ok(len) => {
                    receive(&scratch[..len])?;
                    total += len;
                    self.silent_since = None;
                    self.is_readable =
                        len == scratch.len() || self.has_ended || transport.reads_in_pieces();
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
