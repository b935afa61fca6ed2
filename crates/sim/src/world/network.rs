//! The simulated network: ordered byte streams with flow control, like TCP, and datagrams for
//! control messages.
//!
//! Each direction between two hosts has its own latency and can be blocked. A blocked stream
//! delivers its bytes late, and a blocked datagram is usually lost.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use trefoil_clock::NodeId;
use trefoil_replica::control::network::Received;

use super::agenda::Agenda;
use super::{MS, Micros, Thread};
use crate::rng::Rng;

/// A machine's index, or [`OUTSIDE`].
pub(crate) type Host = usize;
/// The host of the clients and the operator.
pub(crate) const OUTSIDE: Host = 400;
/// The latency of a healthy route.
pub(crate) const LATENCY: Micros = 200;
/// The largest message that passes a path which drops large packets.
const SMALL_BYTES_MAX: usize = 1_400;
/// How often a host that has lost power is tried again.
const RETRANSMIT: Micros = 200 * MS;

/// What a connection is for. It stands for the port and the transport's handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Service {
    Client,
    Replication,
    Forward { from: NodeId, to: NodeId },
    Shard { from: NodeId, to: NodeId },
    Proxy { from: NodeId },
}

/// The protocol that a datagram belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Plane {
    Control,
    Membership,
}

/// A control message, and the process that has sent it.
#[derive(Clone)]
pub(super) struct Datagram {
    pub(super) plane: Plane,
    pub(super) from: Host,
    pub(super) generation: u64,
    pub(super) message: Received,
}

/// One direction between two hosts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) latency: Micros,
    pub(crate) streams_blocked_until: Micros,
    pub(crate) datagrams_blocked_until: Micros,
    /// Until then, messages above [`SMALL_BYTES_MAX`] are lost. A stream stalls at the first one.
    pub(crate) large_blocked_until: Micros,
}

/// The thread that is notified of a socket's events, and its name for the socket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watcher {
    pub(crate) thread: Thread,
    pub(crate) token: usize,
}

/// Something that has reached a host.
pub(super) enum Arrival {
    /// A socket may have become readable or writable, or the peer has ended the stream.
    Ready {
        watcher: Watcher,
        has_ended: bool,
    },
    Connection {
        service: Service,
        from: Host,
        socket: Socket,
    },
    Datagram(Datagram),
}

enum Segment {
    Open(Service),
    Data(Vec<u8>),
    Close,
    Reset,
}

enum Event {
    /// The oldest segment that this end has sent is due.
    Segment(usize),
    /// This end's watcher must be notified of its state.
    Ready(usize),
    Datagram(Host, Arrival),
}

/// One end of a connection. The other end has the index `id ^ 1`.
#[derive(Default)]
struct End {
    host: Host,
    watcher: Option<Watcher>,
    /// Nothing that this end sends arrives any more, and neither end is told.
    is_silenced: bool,
    sending: VecDeque<(Micros, Segment)>,
    unread: VecDeque<u8>,
    /// Bytes written here that the other end has not read.
    outstanding: usize,
    is_write_blocked: bool,
    is_closed: bool,
    peer_has_closed: bool,
    is_reset: bool,
}

/// The state behind all handles.
pub(crate) struct State {
    pub(super) now: Micros,
    pub(crate) routes: Vec<[Route; OUTSIDE + 1]>,
    /// The most bytes that a stream takes before its reader catches up.
    pub(crate) window_bytes: usize,
    /// Of a thousand datagrams, this many are lost and as many are duplicated.
    pub(crate) datagram_losses: u64,
    /// The number of datagrams that each host has sent or been sent.
    pub(crate) datagrams_handled: [u64; OUTSIDE + 1],
    pub(super) is_powered: [bool; OUTSIDE + 1],
    rng: Rng,
    ends: Vec<End>,
    agenda: Agenda<Event>,
}

/// A handle to the network.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

impl Network {
    pub(super) fn new(seed: u64) -> Network {
        let route = Route {
            latency: LATENCY,
            streams_blocked_until: 0,
            datagrams_blocked_until: 0,
            large_blocked_until: 0,
        };
        Network(Arc::new(Mutex::new(State {
            now: 0,
            routes: vec![[route; OUTSIDE + 1]; OUTSIDE + 1],
            window_bytes: 1 << 20,
            datagram_losses: 0,
            datagrams_handled: [0; OUTSIDE + 1],
            is_powered: [true; OUTSIDE + 1],
            rng: Rng::new(seed),
            ends: Vec::new(),
            agenda: Agenda::default(),
        })))
    }

    /// No socket may be used or dropped while the guard lives.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a connection. A refusal shows as the end of the stream.
    pub(crate) fn connect(&self, from: Host, to: Host, service: Service) -> Socket {
        let mut state = self.lock();
        let id = state.ends.len();
        state.ends.extend([from, to].map(|host| End { host, ..End::default() }));
        state.send(id, Segment::Open(service));
        Socket { network: self.clone(), id }
    }

    /// Creates both ends of a connection within a host.
    pub(super) fn pair(&self, host: Host) -> [Socket; 2] {
        let mut state = self.lock();
        let id = state.ends.len();
        state.ends.extend([host; 2].map(|host| End { host, ..End::default() }));
        [id, id + 1].map(|id| Socket { network: self.clone(), id })
    }

    pub(super) fn next_at(&self) -> Micros {
        self.lock().agenda.next_at()
    }

    /// Processes the next event.
    pub(super) fn advance(&self) -> Option<(Host, Arrival)> {
        let mut state = self.lock();
        let from = match state.agenda.pop()? {
            Event::Datagram(host, arrival) => return Some((host, arrival)),
            Event::Ready(id) => return Some((state.ends[id].host, state.ends[id].readiness()?)),
            Event::Segment(from) => from,
        };
        let segment = state.take_due(from)?;
        let (id, from_host) = (from ^ 1, state.ends[from].host);
        let end = &mut state.ends[id];
        match segment {
            Segment::Open(service) => {
                let socket = Socket { network: self.clone(), id };
                return Some((end.host, Arrival::Connection { service, from: from_host, socket }));
            }
            Segment::Data(_) if end.is_closed => {
                state.send(id, Segment::Reset);
                return None;
            }
            Segment::Data(bytes) => end.unread.extend(bytes),
            Segment::Close => end.peer_has_closed = true,
            Segment::Reset => end.is_reset = true,
        }
        Some((end.host, end.readiness()?))
    }
}

impl End {
    fn readiness(&self) -> Option<Arrival> {
        let has_ended = self.peer_has_closed || self.is_reset;
        Some(Arrival::Ready { watcher: self.watcher?, has_ended })
    }
}

impl State {
    fn arrival_time(&mut self, from: Host, to: Host) -> Micros {
        let latency = self.routes[from][to].latency;
        self.now + latency + self.rng.below(latency / 2 + 1)
    }

    fn send(&mut self, id: usize, segment: Segment) {
        let at = self.arrival_time(self.ends[id].host, self.ends[id ^ 1].host);
        let sending = &mut self.ends[id].sending;
        if sending.is_empty() {
            self.agenda.put(at, Event::Segment(id));
        }
        sending.push_back((at, segment));
    }

    /// Takes the oldest segment of an end, unless its route is blocked, and schedules the next
    /// attempt.
    fn take_due(&mut self, id: usize) -> Option<Segment> {
        let (from, to) = (self.ends[id].host, self.ends[id ^ 1].host);
        let (route, End { sending, is_silenced, .. }) = (self.routes[from][to], &mut self.ends[id]);
        if *is_silenced {
            sending.clear();
        }
        let blocked_until = match sending.front() {
            _ if !self.is_powered[to] => self.now + RETRANSMIT,
            Some((_, Segment::Data(bytes))) if bytes.len() > SMALL_BYTES_MAX => {
                route.streams_blocked_until.max(route.large_blocked_until)
            }
            _ => route.streams_blocked_until,
        };
        if blocked_until > self.now && !sending.is_empty() {
            self.agenda.put(blocked_until + self.rng.below(50 * MS), Event::Segment(id));
            return None;
        }
        let (_, segment) = sending.pop_front()?;
        if let Some((at, _)) = sending.front() {
            self.agenda.put(self.now.max(*at), Event::Segment(id));
        }
        Some(segment)
    }

    fn notify(&mut self, id: usize) {
        self.agenda.put(self.now + 1, Event::Ready(id));
    }

    pub(super) fn send_datagram(&mut self, to: Host, datagram: &Datagram) {
        let from = datagram.from;
        self.datagrams_handled[from] += 1;
        self.datagrams_handled[to] += 1;
        let is_large = datagram.message.body.len() > SMALL_BYTES_MAX;
        if is_large && self.now < self.routes[from][to].large_blocked_until {
            return;
        }
        let blocked_for = self.routes[from][to].datagrams_blocked_until.saturating_sub(self.now);
        let copies = match self.rng.below(1_000) {
            roll if blocked_for > 0 => u64::from(roll < 20),
            roll if roll < self.datagram_losses => 0,
            roll if roll < 2 * self.datagram_losses => 2,
            _ => 1,
        };
        for _ in 0..copies {
            let at = self.arrival_time(from, to) + blocked_for;
            let arrival = Arrival::Datagram(datagram.clone());
            self.agenda.put(at, Event::Datagram(to, arrival));
        }
    }

    /// Whether streams pass in both directions.
    pub(crate) fn streams_pass(&self, one: Host, other: Host) -> bool {
        self.routes[one][other]
            .streams_blocked_until
            .max(self.routes[other][one].streams_blocked_until)
            <= self.now
    }

    /// Whether datagrams pass in both directions.
    pub(crate) fn are_linked(&self, one: Host, other: Host) -> bool {
        let passes =
            |from: Host, to: Host| self.routes[from][to].datagrams_blocked_until <= self.now;
        passes(one, other) && passes(other, one)
    }

    /// Forgets a host's connections without telling their other ends.
    pub(super) fn power_off(&mut self, host: Host) {
        self.is_powered[host] = false;
        for end in self.ends.iter_mut().filter(|end| end.host == host) {
            (end.is_closed, end.watcher) = (true, None);
            end.sending.clear();
        }
    }

    /// Silences for good the open connections between `host` and the other nodes, as a firewall
    /// does that has lost its state. `is_hit` selects the directions, given their senders.
    pub(crate) fn silence(&mut self, host: Host, is_hit: impl Fn(Host) -> bool) {
        let (pairs, _) = self.ends.as_chunks_mut::<2>();
        for ends in pairs {
            let hosts = ends.each_ref().map(|end| end.host);
            if hosts.contains(&host) && !hosts.contains(&OUTSIDE) && hosts[0] != hosts[1] {
                ends.iter_mut().for_each(|end| end.is_silenced |= is_hit(end.host));
            }
        }
    }

    /// Resets a random open connection between two nodes, as a firewall would.
    pub(crate) fn reset_any(&mut self) -> bool {
        let is_open = |end: &End| end.host != OUTSIDE && end.watcher.is_some();
        let pairs = self.ends.chunks(2).enumerate();
        let open: Vec<_> =
            pairs.filter(|(_, ends)| ends.iter().all(is_open)).map(|it| it.0).collect();
        let Some(&pair) = self.rng.pick(&open) else { return false };
        for id in [2 * pair, 2 * pair + 1] {
            self.ends[id].is_reset = true;
            self.ends[id].sending.clear();
            self.notify(id);
        }
        true
    }
}

/// A nonblocking socket. Its events are edge-triggered, and dropping it closes it.
pub(crate) struct Socket {
    network: Network,
    id: usize,
}

impl Socket {
    /// Reports this socket's events from now on, starting with its current state.
    pub(crate) fn watch(&self, thread: Thread, token: usize) {
        let mut state = self.network.lock();
        state.ends[self.id].watcher = Some(Watcher { thread, token });
        state.notify(self.id);
    }

    pub(crate) fn read(&self, room: &mut [u8]) -> io::Result<usize> {
        let mut state = self.network.lock();
        let end = &mut state.ends[self.id];
        end.unread.make_contiguous();
        match io::Read::read(&mut end.unread, room)? {
            0 if end.is_reset => Err(ErrorKind::ConnectionReset.into()),
            0 if end.peer_has_closed => Ok(0),
            0 => Err(ErrorKind::WouldBlock.into()),
            count => {
                let writer = &mut state.ends[self.id ^ 1];
                writer.outstanding -= count;
                if std::mem::take(&mut writer.is_write_blocked) {
                    state.notify(self.id ^ 1);
                }
                Ok(count)
            }
        }
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.network.lock();
        let is_outside = state.ends[self.id].host == OUTSIDE;
        let window_bytes = if is_outside { usize::MAX } else { state.window_bytes };
        let end = &mut state.ends[self.id];
        if end.is_reset {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let count = bytes.len().min(window_bytes - end.outstanding);
        end.is_write_blocked |= count < bytes.len();
        end.outstanding += count;
        match count {
            0 if !bytes.is_empty() => return Err(ErrorKind::WouldBlock.into()),
            0 => {}
            _ => state.send(self.id, Segment::Data(bytes[..count].to_vec())),
        }
        Ok(count)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut state = self.network.lock();
        let end = &mut state.ends[self.id];
        end.watcher = None;
        // As in TCP, closing with unread bytes resets the connection.
        let segment = if end.unread.is_empty() { Segment::Close } else { Segment::Reset };
        if !std::mem::replace(&mut end.is_closed, true) {
            state.send(self.id, segment);
        }
    }
}
