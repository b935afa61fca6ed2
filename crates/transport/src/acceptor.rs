//! The thread that accepts peer connections and passes each to the handler for its kind.
//!
//! Unauthenticated connections are bounded in number, time and memory. The oldest makes room for a
//! new one.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::time::{Duration, Instant};

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use trefoil_wire::peer::{LinkKind, Peer};

use super::Connector;
use super::handshake::{HANDSHAKE_TIMEOUT, Handshake, LinkError};
use crate::descriptors::{HANDSHAKES_MAX, is_reserved, share};
use crate::tcp::is_resource_exhaustion;

/// How often deadlines, missing handlers and exhausted descriptors are checked.
const TICK: Duration = Duration::from_millis(20);
/// The same rejection of the same host is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const LOGGED_MAX: usize = 256;
/// There are few sockets, so all share one token and each event checks them all.
const ANY: Token = Token(0);

pub(super) struct Acceptor {
    poll: Poll,
    listener: TcpListener,
    connector: Connector,
    pending: Vec<Pending>,
    /// Accepting has failed for lack of descriptors or memory, and connections are waiting.
    is_exhausted: bool,
    logged: BTreeMap<(IpAddr, String), Instant>,
}

struct Pending {
    handshake: Handshake,
    from: SocketAddr,
    deadline: Instant,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    AwaitingHello,
    /// The connection also waits here while the node is starting and has no handler for it.
    Requested(LinkKind),
    Authenticated(LinkKind, Peer),
    /// Half closed. Closing with unread input would reset the connection and lose the refusal.
    Refused,
}

impl Acceptor {
    pub(super) fn new(socket: std::net::TcpListener, connector: Connector) -> io::Result<Acceptor> {
        let (poll, mut listener) = (Poll::new()?, TcpListener::from_std(socket));
        poll.registry().register(&mut listener, ANY, Interest::READABLE)?;
        Ok(Acceptor {
            poll,
            listener,
            connector,
            pending: Vec::new(),
            is_exhausted: false,
            logged: BTreeMap::new(),
        })
    }

    pub(super) fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(HANDSHAKES_MAX);
        loop {
            let timeout = (self.is_exhausted || !self.pending.is_empty()).then_some(TICK);
            match self.poll.poll(&mut events, timeout) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            self.accept_all();
            let now = Instant::now();
            for pending in std::mem::take(&mut self.pending) {
                let unfinished = self.serve(pending);
                self.pending.extend(unfinished.filter(|it| now < it.deadline));
            }
        }
    }

    fn accept_all(&mut self) {
        loop {
            match self.listener.accept() {
                Ok((stream, from)) => {
                    if let Err(reason) = self.admit(stream, from) {
                        self.log_rejection(from, reason);
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    if std::mem::take(&mut self.is_exhausted) {
                        tracing::info!("accepting peer connections again");
                    }
                    return;
                }
                Err(error) if is_resource_exhaustion(&error) => {
                    if !std::mem::replace(&mut self.is_exhausted, true) {
                        tracing::warn!("cannot accept peer connections, retrying: {error}");
                    }
                    return;
                }
                // That connection was aborted while it was queued.
                Err(_) => {}
            }
        }
    }

    fn admit(&mut self, mut stream: TcpStream, from: SocketAddr) -> Result<(), String> {
        if !self.connector.authenticates() && !from.ip().to_canonical().is_loopback() {
            return Err(
                "without peer-secret or peer-tls-* only nodes on this host may connect".into()
            );
        }
        let is_scarce = is_reserved(&stream);
        if (is_scarce && !self.pending.is_empty()) || self.pending.len() >= share(HANDSHAKES_MAX) {
            self.evict_oldest();
        }
        if is_scarce {
            return Err("too few file descriptors are left".into());
        }
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut stream, ANY, interest).map_err(|it| it.to_string())?;
        let handshake = self.connector.accept(stream)?;
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        self.pending.push(Pending { handshake, from, deadline, stage: Stage::AwaitingHello });
        Ok(())
    }

    /// Closes the oldest connection, unless its handshake completes with what it has sent by now.
    fn evict_oldest(&mut self) {
        let oldest = self.pending.remove(0);
        if let Some(evicted) = self.serve(oldest) {
            self.log_rejection(evicted.from, "too many links are waiting for a handshake".into());
        }
    }

    /// Returns the connection unless it has been handed over or closed.
    fn serve(&mut self, mut pending: Pending) -> Option<Pending> {
        if let Err(error) = pending.advance(&self.connector) {
            if let LinkError::Refused(reason) | LinkError::TooOld { text: reason, .. } = error {
                self.log_rejection(pending.from, reason);
            }
            pending.handshake.transport.stream_mut().shutdown(Shutdown::Write).ok()?;
            pending.stage = Stage::Refused;
        }
        let stream = pending.handshake.transport.stream_mut();
        match (pending.stage, self.connector.replication_handler()) {
            (Stage::Requested(LinkKind::Replication), Some(handler)) => {
                self.poll.registry().deregister(stream).ok()?;
                handler(pending.handshake.into_arrival(pending.from));
                None
            }
            (Stage::Authenticated(kind, peer), _) => {
                self.poll.registry().deregister(stream).ok()?;
                self.connector.handler(kind)?(pending.handshake.into_stream(peer));
                None
            }
            (Stage::Refused, _) => match stream.read(&mut [0; 4096]) {
                Ok(count) => (count > 0).then_some(pending),
                Err(error) => (error.kind() == ErrorKind::WouldBlock).then_some(pending),
            },
            (Stage::AwaitingHello | Stage::Requested(_), _) => Some(pending),
        }
    }

    fn log_rejection(&mut self, from: SocketAddr, reason: String) {
        self.logged.retain(|_, at| at.elapsed() < LOG_INTERVAL);
        let key = (from.ip(), reason);
        if self.logged.len() < LOGGED_MAX && !self.logged.contains_key(&key) {
            tracing::warn!("peer {from} rejected: {}", key.1);
            self.logged.insert(key, Instant::now());
        }
    }
}

impl Pending {
    fn advance(&mut self, connector: &Connector) -> Result<(), LinkError> {
        if let Stage::AwaitingHello = self.stage
            && let Some(kind) = self.handshake.requested_kind()?
        {
            self.stage = Stage::Requested(kind);
        }
        if let Stage::Requested(kind) = self.stage
            && connector.handler(kind).is_some()
        {
            self.handshake.offer(connector.versions(kind));
            if let Some(peer) = self.handshake.advance()? {
                self.stage = Stage::Authenticated(kind, peer);
            }
        }
        Ok(())
    }
}
