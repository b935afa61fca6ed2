//! The thread that accepts client connections and assigns each to the worker that has the fewest.
//!
//! Invariants:
//! * At most `maxclients` connections are open, apart from those that are being evicted.
//! * No client is refused or evicted because of editors.
//! * In protected mode without a password, only clients on this host are accepted.
//! * When file descriptors run out, the thread sleeps instead of spinning.

use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustls::{ServerConfig, ServerConnection};
use socket2::{SockRef, Socket, TcpKeepalive};
use trefoil_config::settings::Settings;
use trefoil_memcache::{Gateway, Login, Service};
use trefoil_node::clients::Evictor;
use trefoil_node::event_loop::{Endpoints, Mailboxes, Message};
use trefoil_node::mail::Mail;
use trefoil_node::node::Node;
use trefoil_transport::certificates::Reloadable;
use trefoil_transport::descriptors::is_reserved;
use trefoil_transport::socket::Transport;
use trefoil_transport::tcp::is_resource_exhaustion;
use trefoil_websocket::handshake::refusal;
use trefoil_wire::refusal::Refusal;

use super::{Listener, ListenerKind};
use crate::clock::wall_ms;

const STOP: Token = Token(usize::MAX);
/// How long to wait for descriptors or memory to be freed.
const SCARCE: Duration = Duration::from_millis(100);
/// Evicted connections that their workers may have yet to close.
const CLOSING_MAX: u64 = 16;
/// The number of unanswered TCP keepalive probes after which a connection is dropped.
const PROBES: u32 = 3;

const TOO_MANY_MEMCACHE: &[u8] = b"ERROR Too many open connections\r\n";
const DENIED: &[u8] =
    b"DENIED Trefoil is in protected mode: no password is set, so only local clients may \
     connect. To accept remote clients, set a password: requirepass in the configuration file \
     or with CONFIG SET, or in a container the environment variable TREFOIL_REQUIREPASS. On a \
     trusted network you can instead set protected-mode no.\r\n";
const DENIED_EDITOR: &str = "Trefoil is in protected mode, so only local editors may connect. To \
     accept remote ones, set websocket-secret and give them tokens.";

/// Accepts connections on the client listeners and passes them to the workers.
pub(crate) struct Acceptor {
    poll: Poll,
    listeners: Vec<ListenerState>,
    node: Arc<Node>,
    mailboxes: Arc<Mailboxes>,
    evictor: Evictor,
}

/// The optional TLS and memcached layers between a listener's sockets and the event loop.
pub(crate) struct Layers {
    pub(crate) tls: Option<Reloadable<ServerConfig>>,
    pub(crate) memcache: Option<Arc<Service>>,
}

struct ListenerState {
    listener: Listener,
    layers: Layers,
    /// Connections may be waiting to be accepted.
    waits: bool,
    /// The last `accept` failed for lack of file descriptors or memory.
    scarce: bool,
}

impl Acceptor {
    /// Creates an acceptor for listening sockets. Also returns the waker that stops it.
    pub(crate) fn new(
        listeners: Vec<(Listener, Layers)>,
        node: Arc<Node>,
        mailboxes: Arc<Mailboxes>,
    ) -> io::Result<(Acceptor, mio::Waker)> {
        let poll = Poll::new()?;
        let stop = mio::Waker::new(poll.registry(), STOP)?;
        let mut states = Vec::new();
        for (index, (listener, layers)) in listeners.into_iter().enumerate() {
            poll.registry().register(
                &mut SourceFd(&listener.socket.as_raw_fd()),
                Token(index),
                Interest::READABLE,
            )?;
            states.push(ListenerState { listener, layers, waits: false, scarce: false });
        }
        Ok((
            Acceptor { poll, listeners: states, node, mailboxes, evictor: Evictor::default() },
            stop,
        ))
    }

    /// Accepts connections until the stop waker is called.
    pub(crate) fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(64);
        loop {
            let waits = self.listeners.iter().any(|state| state.waits);
            match self.poll.poll(&mut events, waits.then_some(SCARCE)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            for event in &events {
                match event.token() {
                    STOP => return Ok(()),
                    Token(index) => self.listeners[index].waits = true,
                }
            }
            for index in 0..self.listeners.len() {
                if self.listeners[index].waits {
                    self.accept_all(index);
                }
            }
        }
    }

    /// Accepts all pending connections of one listener.
    fn accept_all(&mut self, index: usize) {
        let data_port = self.listeners[0].listener.address.port();
        let state = &mut self.listeners[index];
        state.waits = false;
        loop {
            match state.listener.accept() {
                Ok((stream, peer)) => {
                    if std::mem::take(&mut state.scarce) {
                        tracing::info!("accepting client connections again");
                    }
                    tracing::debug!(client = %peer, "new connection");
                    let (kind, mut local) = (
                        state.listener.kind,
                        stream.local_addr().unwrap_or(state.listener.address),
                    );
                    if matches!(kind, ListenerKind::Unix | ListenerKind::Sentinel) {
                        local.set_port(data_port);
                    }
                    admit(
                        &self.node,
                        &self.mailboxes,
                        &mut self.evictor,
                        &state.layers,
                        stream,
                        Endpoints { kind, peer, local },
                    );
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if is_resource_exhaustion(&error) => {
                    if !state.scarce {
                        tracing::warn!("cannot accept client connections, retrying: {error}");
                    }
                    (state.waits, state.scarce) = (true, true);
                    return;
                }
                // The connection ended before it was accepted. The next one may succeed.
                Err(_) => {}
            }
        }
    }
}

/// Passes a connection to a worker, or refuses it with an error message.
fn admit(
    node: &Node,
    mailboxes: &Mailboxes,
    evictor: &mut Evictor,
    layers: &Layers,
    mut stream: TcpStream,
    ends: Endpoints,
) {
    let (settings, peer) = (&node.replica.settings, ends.peer);
    let is_editor = ends.kind == ListenerKind::WebSocket;
    let needs_token = || is_editor && !settings.websocket.secrets().is_empty();
    if is_denied(settings, peer, || node.requires_auth() || needs_token()) {
        tracing::debug!(client = %peer, "rejected a connection: protected mode");
        let line = match ends.kind {
            ListenerKind::WebSocket => refusal("403 Forbidden", DENIED_EDITOR),
            ListenerKind::Memcache => [b"SERVER_ERROR ", DENIED].concat(),
            _ => [b"-", DENIED].concat(),
        };
        return refuse(&mut stream, &line, layers);
    }
    let max =
        if is_editor { node.editor_admission_max() } else { make_room(node, evictor, &stream) };
    let max = if is_reserved(&stream) { 0 } else { max };
    let is_stuck = |worker| node.replica.vitals.is_worker_stuck(worker);
    let Some(worker) = node.client_counts.admit(max, is_stuck) else {
        node.replica.vitals.on_client_refused();
        tracing::debug!(client = %peer, "rejected a connection: maxclients reached");
        let line = match ends.kind {
            ListenerKind::WebSocket => refusal("503 Service Unavailable", "Too many clients."),
            ListenerKind::Memcache => TOO_MANY_MEMCACHE.to_vec(),
            _ => format!("-{}\r\n", Refusal::TooManyClients.text()).into_bytes(),
        };
        return refuse(&mut stream, &line, layers);
    };
    let transport = match &layers.tls {
        None => Ok(Transport::Plain(stream)),
        Some(config) => {
            ServerConnection::new(config.current()).map(|session| Transport::tls(stream, session))
        }
    };
    let tuned = transport.map_err(io::Error::other).and_then(|mut transport| {
        if ends.kind != ListenerKind::Unix {
            tune(&SockRef::from(&*transport.stream_mut()), settings)?;
        }
        let Some(service) = &layers.memcache else { return Ok(transport) };
        let login = if node.requires_auth() { Login::Required } else { Login::Done };
        Ok(transport.with_gateway(Gateway::new(Arc::clone(service), worker, login)))
    });
    match tuned {
        Ok(transport) => {
            node.editors.connections.fetch_add(is_editor.into(), Relaxed);
            mailboxes.of(worker).send(Message::Accepted(Box::new(transport), Box::new(ends)));
        }
        Err(_) => node.client_counts.on_close(worker),
    }
}

/// Closes an unused connection if the node is full, and returns how many may be open. Editors take
/// no room, because their hubs close them as other clients arrive.
fn make_room(node: &Node, evictor: &mut Evictor, stream: &TcpStream) -> u64 {
    let mut max = node.replica.settings.maxclients.load(Relaxed);
    max += node.editors.connections.load(Relaxed);
    if (is_reserved(stream) || (max..max + CLOSING_MAX).contains(&node.client_counts.open()))
        && let Some(victim) = evictor.next(&node.clients, wall_ms())
    {
        tracing::debug!("closing unused client {} to make room", victim.id);
        node.post.post(victim.worker, Mail::Evict(victim));
        max += CLOSING_MAX;
    }
    max
}

/// Sends an error message, except over TLS. A new connection's send buffer normally has room for
/// it, so a failed write is not retried.
fn refuse(stream: &mut TcpStream, line: &[u8], layers: &Layers) {
    if layers.tls.is_none() {
        let _ = stream.write(line);
    }
}

/// Sets the TCP options of a client's socket.
pub(crate) fn tune(socket: &Socket, settings: &Settings) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    let seconds = settings.tcp_keepalive_seconds.load(Relaxed);
    if seconds == 0 {
        return Ok(());
    }
    let (idle, interval) =
        (Duration::from_secs(seconds), Duration::from_secs((seconds / u64::from(PROBES)).max(1)));
    let keepalive =
        TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

/// Whether protected mode refuses this client.
pub(crate) fn is_denied(
    settings: &Settings,
    peer: SocketAddr,
    needs_login: impl FnOnce() -> bool,
) -> bool {
    settings.protected_mode.load(Relaxed)
        && !peer.ip().to_canonical().is_loopback()
        && !needs_login()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_password_only_this_host_gets_in() {
        let settings = Settings::default();
        let from = |ip: &str| SocketAddr::new(ip.parse().expect("an address"), 1);
        for near in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            assert!(!is_denied(&settings, from(near), || false), "{near}");
        }
        assert!(is_denied(&settings, from("192.0.2.1"), || false));
        assert!(!is_denied(&settings, from("192.0.2.1"), || true));
        settings.protected_mode.store(false, Relaxed);
        assert!(!is_denied(&settings, from("192.0.2.1"), || false));
    }
}
