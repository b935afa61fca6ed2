//! A worker's event loop on simulated sockets and clocks.

use std::any::Any;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::NodeId;
use trefoil_node::event_loop::{
    self, Endpoints, Environment, Event, EventLoop, LinkId, ListenerKind, LogWrite, Mailboxes,
    Message, PeerSocket, Readiness, TICK, Token,
};
use trefoil_node::node::Node;
use trefoil_node::worker::Worker;

use super::address::{client_address, host_of_node, peer_address};
use super::clock::{uptime_ms, wall_ms};
use super::{Host, Network, Service, Socket, Thread};

impl event_loop::Socket for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Socket::read(self, buffer)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Socket::write(self, bytes)
    }
}

/// What a worker reaches outside its event loop.
#[derive(Clone)]
pub(super) struct Surroundings {
    pub(super) node: Arc<Node>,
    pub(super) mailboxes: Arc<Mailboxes>,
    pub(super) network: Network,
    pub(super) host: Host,
    pub(super) index: usize,
}

impl Environment for Surroundings {
    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn monotonic_ms(&self) -> u64 {
        uptime_ms()
    }

    fn register(&mut self, token: Token, socket: &mut dyn event_loop::Socket) -> io::Result<()> {
        let socket: &Socket = (socket as &dyn Any).downcast_ref().expect("a simulated socket");
        socket.watch(Thread::WORKERS[self.index], token.0);
        Ok(())
    }

    fn dial(&mut self, to: NodeId, link: LinkId) {
        let service = Service::Forward { from: self.node.replica.replication.identity().node, to };
        let socket =
            host_of_node(&self.node, to).map(|host| self.network.connect(self.host, host, service));
        let result = socket.map(PeerSocket::new).ok_or_else(|| "its address is unknown".to_owned());
        self.mailboxes.of(self.index).send(Message::Dialed(link, result));
    }
}

/// Hands a client's connection to a worker, or closes it if there is no room.
pub(super) fn accept_client(
    node: &Node,
    mailboxes: &Mailboxes,
    (from, to): (Host, Host),
    socket: Socket,
) {
    let clients_max = node.replica.settings.maxclients.load(Relaxed);
    if let Some(worker) =
        node.client_counts.admit(clients_max, |it| node.replica.vitals.is_worker_stuck(it))
    {
        let (peer, local) = (peer_address(from), client_address(to));
        let endpoints = Box::new(Endpoints { kind: ListenerKind::Resp, peer, local });
        mailboxes.of(worker).send(Message::Accepted(Box::new(socket), endpoints));
    }
}

/// A worker thread.
pub(super) struct WorkerThread {
    node: Arc<Node>,
    event_loop: EventLoop,
    pub(super) events: Vec<Event>,
    tick_at_ms: u64,
}

impl WorkerThread {
    pub(super) fn new(surroundings: Surroundings, seed: u32) -> WorkerThread {
        let mut worker = Worker::new(Arc::clone(&surroundings.node), surroundings.index, seed);
        worker.executor.make_deterministic();
        let mailboxes = Arc::clone(&surroundings.mailboxes);
        let node = Arc::clone(&surroundings.node);
        let event_loop = EventLoop::new(worker, mailboxes, Box::new(surroundings));
        WorkerThread { node, event_loop, events: Vec::new(), tick_at_ms: 0 }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.event_loop.is_stopped()
    }

    /// Queues a socket's event for the next turn.
    pub(super) fn on_ready(&mut self, token: usize, has_ended: bool) {
        let readiness = Readiness { readable: true, writable: true, closed: has_ended };
        self.events.push(Event::Ready(Token(token), readiness));
    }

    /// Runs one turn, and returns the time of the next. A proxy has no `write_log`.
    pub(super) fn step(&mut self, now_ms: u64, write_log: Option<&dyn Fn()>) -> Option<u64> {
        if self.is_stopped() {
            return None;
        }
        if now_ms >= self.tick_at_ms {
            self.tick_at_ms = now_ms + TICK.as_millis() as u64;
            self.events.push(Event::Tick);
        }
        self.events.drain(..).for_each(|event| self.event_loop.on_event(event));
        if let Some((write, write_log)) =
            self.event_loop.begin_step(write_log.is_some()).zip(write_log)
        {
            if write == LogWrite::ShipWithBarrier {
                self.node.post.wake_peers();
            }
            write_log();
            self.node.replica.log.pass_on();
        }
        self.event_loop.end_step();
        let timeout = self.event_loop.prepare_to_sleep();
        let timeout_ms = timeout.map(|timeout| timeout.as_micros().div_ceil(1_000) as u64);
        Some(timeout_ms.map_or(self.tick_at_ms, |ms| self.tick_at_ms.min(now_ms + ms)))
    }
}
