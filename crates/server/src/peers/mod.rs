//! The peers thread: runs the replication driver over sockets to other nodes.
//!
//! This module only dials and moves bytes. The driver, in `trefoil_replica::peers::driver`,
//! interprets them. One thread serves all links, because there are few and they carry large
//! batches.
//!
//! Invariants:
//! * The thread blocks only on its poll, while another thread takes a turn in its place, or on a
//!   small write to the log, during which a [stand-in](crate::stand_in) can serve the links.
//! * The driver processes a link's input before it learns that the link has ended.
//! * A link reads and writes a bounded number of bytes before the other links get their turn.

mod dial;
mod linger;
mod loan;
mod mailbox;
mod socket;
mod thread;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Registry, Token};
use trefoil_clock::SortedMap;
use trefoil_log::FsDisk;
use trefoil_node::node::Node;
use trefoil_replica::peers::driver::{Peers, PeersOptions};
use trefoil_replica::storage::data_dir::{SavedMembers, SavedRole};
use trefoil_replication::single_leader::LinkId;
use trefoil_telemetry::links::LinkTraffic;
use trefoil_transport::socket::Transport;
use trefoil_transport::tcp;
use trefoil_transport::{Arrival, Connector, Ends};

use crate::clock::uptime_ms;
use dial::Dialler;
pub(crate) use dial::{connect, look_up_peer_port, look_up_peer_port_at_start};
use linger::LingeringSockets;
pub(crate) use loan::Loan;
pub(crate) use mailbox::PeersMailbox;
use socket::{End, Socket};
pub(crate) use thread::{PeersThread, SharedLinks};

const MAILBOX: Token = Token(1);
/// A link's poll token is its id plus this offset.
const LINK_TOKEN_OFFSET: usize = 2;

/// The most sockets, including those that the driver is closing.
const SOCKETS_MAX: usize = 512;
/// The poll timeout while a link has input that the driver has no buffer space for.
const BUFFER_FULL_WAIT: Duration = Duration::from_millis(1);

/// The inputs from which the peers thread builds its replication driver.
pub(crate) struct PeersParts {
    pub(crate) node: Arc<Node>,
    pub(crate) disk: FsDisk,
    pub(crate) options: PeersOptions,
    pub(crate) role: SavedRole,
    pub(crate) members: SavedMembers,
}

impl PeersParts {
    fn links(self, registry: Registry, connector: Connector, mailbox: Arc<PeersMailbox>) -> Links {
        let PeersParts { node, disk, options, role, members } = self;
        if let Some(address) = connector.address() {
            node.replica.replication.peer_port.store(address.port(), Relaxed);
        }
        let arrivals = Arc::clone(&mailbox);
        connector.on_replication(move |arrival| arrivals.put_arrival(arrival));
        let now_ms = uptime_ms();
        let dialler = Dialler::new(Arc::clone(&node), Arc::clone(&mailbox));
        Links {
            peers: Peers::new(Arc::clone(&node.replica), disk, options, (role, members), now_ms),
            registry,
            connector,
            mailbox,
            dialler,
            attempt: 0,
            sockets: SortedMap::new(),
            lingering: LingeringSockets::default(),
            traffic: Arc::clone(&node.replica.traffic),
        }
    }
}

/// The replication driver and the sockets of its links.
pub(crate) struct Links {
    peers: Peers<FsDisk>,
    registry: Registry,
    connector: Connector,
    mailbox: Arc<PeersMailbox>,
    dialler: Dialler,
    /// The number of the latest connection attempt. The results of earlier attempts are ignored.
    attempt: u64,
    sockets: SortedMap<LinkId, Socket>,
    lingering: LingeringSockets,
    traffic: Arc<LinkTraffic>,
}

impl Links {
    /// Sends new log records to other nodes, unless more of a turn is due.
    fn try_ship_log(&mut self) -> bool {
        if !self.peers.only_ships_log() {
            return false;
        }
        self.peers.ship_log_inline(uptime_ms());
        self.write();
        true
    }

    /// Reads and handles acknowledgements. Returns false if more of a turn is due.
    fn receive_acks(&mut self) -> bool {
        let links = self.sockets.len();
        self.read();
        let is_done = self.peers.receive_acks_inline(uptime_ms());
        self.write();
        is_done && self.sockets.len() == links && !self.sockets.values().any(Socket::has_ended)
    }

    /// Sends a due probe without the rest of a turn. Returns false if that has closed a link.
    fn send_probe(&mut self) -> bool {
        let links = self.sockets.len();
        self.peers.probe_inline(uptime_ms());
        self.write();
        self.sockets.len() == links
    }

    /// Begins a turn: adds new connections and reads. Returns whether the caller should write the
    /// log.
    fn receive(&mut self) -> bool {
        self.take_dialled();
        self.accept();
        self.read();
        self.peers.receive(uptime_ms())
    }

    /// Ends a turn: completes the driver's step, dials, writes and closes.
    fn respond(&mut self, applies_inline: bool) {
        self.peers.respond(applies_inline);
        if let Some(dial) = self.peers.dial() {
            self.attempt += 1;
            self.dialler.dial(self.attempt, dial.leader);
        }
        self.write();
        self.take_ends();
        self.lingering.drain(Instant::now());
        self.mailbox.set_interested(self.peers.is_interested());
    }

    /// The timeout for the next poll. `None` means until the next event.
    fn poll_timeout(&mut self, now_ms: u64) -> Option<Duration> {
        let mut crowded = false;
        for (&link, socket) in &self.sockets {
            if socket.is_readable() {
                crowded = true;
                if self.peers.space(link).is_some() {
                    return Some(Duration::ZERO);
                }
            }
        }
        [
            crowded.then_some(BUFFER_FULL_WAIT),
            self.lingering.deadline().map(|by| by.saturating_duration_since(Instant::now())),
            self.peers.deadline().map(|by| Duration::from_millis(by.saturating_sub(now_ms))),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn take_events(&mut self, events: &Events) {
        for event in events {
            match event.token() {
                MAILBOX => {}
                Token(number) => {
                    let link = LinkId((number - LINK_TOKEN_OFFSET) as u64);
                    if let Some(socket) = self.sockets.get_mut(&link) {
                        socket.on_event(event);
                    }
                }
            }
        }
    }

    fn accept(&mut self) {
        for Arrival { mut transport, unread, from } in self.mailbox.take_arrivals() {
            let has_room = self.sockets.len() < SOCKETS_MAX;
            let credentials = self.connector.credentials(Ends::of(transport.stream_mut()));
            let link =
                has_room.then(|| self.peers.on_accepted(Some(from.ip()), credentials)).flatten();
            let Some(link) = link else {
                tracing::warn!("peer {from} rejected: too many links");
                continue;
            };
            let Some(space) = self.peers.space(link).and_then(|it| it.get_mut(..unread.len()))
            else {
                self.peers.on_closed(link);
                continue;
            };
            space.copy_from_slice(&unread);
            self.peers.filled(link, unread.len());
            self.traffic.replication.on_received(unread.len());
            let added = self.add(link, transport, Some(from));
            if let Err(error) = added {
                tracing::warn!("cannot set up the connection from peer {from}: {error}");
                self.peers.on_closed(link);
            }
        }
    }

    fn take_dialled(&mut self) {
        for dialled in self.mailbox.take() {
            if dialled.attempt != self.attempt {
                continue;
            }
            let leader = dialled.leader;
            let stream = match dialled.result {
                Ok(stream) => TcpStream::from_std(stream),
                Err(reason) => {
                    self.peers.on_dial_failed(reason);
                    continue;
                }
            };
            let credentials = self.connector.credentials(Ends::of(&stream));
            let Some(link) = self.peers.on_dialled(&leader, credentials) else { continue };
            if let Ok(address) = stream.peer_addr() {
                self.connector.set_leader_address(&leader.host, address);
            }
            let added = self
                .connector
                .wrap_dialed(stream, &leader.host)
                .and_then(|transport| self.add(link, transport, None));
            if let Err(error) = added {
                self.peers.on_dial_failed(error);
                self.peers.on_closed(link);
            }
        }
    }

    fn add(
        &mut self,
        link: LinkId,
        mut transport: Transport,
        from: Option<SocketAddr>,
    ) -> Result<(), String> {
        let token = Token(link.0 as usize + LINK_TOKEN_OFFSET);
        let interest = Interest::READABLE | Interest::WRITABLE;
        let stream = transport.stream_mut();
        tcp::tune(stream);
        let registered = self.registry.register(stream, token, interest);
        registered.map_err(|error| error.to_string())?;
        self.sockets.insert(link, Socket::new(transport, from));
        Ok(())
    }

    fn read(&mut self) {
        for (&link, socket) in &mut self.sockets {
            if socket.is_readable() {
                socket.read(&mut self.peers, link, &self.traffic.replication);
            }
        }
    }

    /// Sends the driver's output, and closes the links that have failed or that it has finished
    /// with.
    fn write(&mut self) {
        let now = Instant::now();
        let (mut done, mut unsent_bytes) = (Vec::new(), 0);
        for (&link, socket) in &mut self.sockets {
            let Some(out) = self.peers.outbound(link) else {
                done.push(link);
                continue;
            };
            let written = socket.write(out, &self.traffic.replication);
            unsent_bytes += socket.from.map_or(0, |_| out.unsent().len() as u64);
            socket.is_closing = out.is_closing();
            if written.is_err() || (out.is_closing() && socket.has_sent(out)) {
                done.push(link);
            }
        }
        self.traffic.unsent_bytes.store(unsent_bytes, Relaxed);
        for link in done {
            self.close(link, now);
        }
    }

    /// Closes the links that the peer has ended. The driver has processed their input by this
    /// point.
    fn take_ends(&mut self) {
        let now = Instant::now();
        let ends: Vec<(LinkId, Option<SocketAddr>, End)> = self
            .sockets
            .iter_mut()
            .filter_map(|(&link, socket)| Some((link, socket.from, socket.take_end()?)))
            .collect();
        for (link, from, end) in ends {
            // If the driver is closing the link itself, it has already reported the reason.
            if self.peers.outbound(link).is_some_and(|out| !out.is_closing()) {
                match (from, end) {
                    (None, End::Closed(reason) | End::TlsFailed(reason)) => {
                        self.peers.on_dial_failed(reason);
                    }
                    (Some(from), End::TlsFailed(reason)) => {
                        tracing::warn!("peer {from} rejected: {reason}");
                    }
                    (Some(_), End::Closed(_)) => {}
                }
            }
            self.close(link, now);
        }
    }

    fn close(&mut self, link: LinkId, now: Instant) {
        if let Some(socket) = self.sockets.remove(&link) {
            self.lingering.add(link, socket.into_stream(), now);
        }
        self.peers.on_closed(link);
    }
}
