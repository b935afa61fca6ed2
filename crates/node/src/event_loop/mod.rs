//! A worker's event loop, without I/O of its own. The server and the simulator both run it.
//!
//! A turn has phases: read every ready connection, parse, prefetch, run, write the log once, take
//! the mail, and write the replies. Reads go into one scratch buffer, and a connection keeps only
//! an incomplete frame. This order saves a quarter of the time at deep pipelines.
//!
//! The caller supplies an [`Environment`] and drives the loop:
//!
//! ```text
//! while !event_loop.is_stopped() {
//!     let timeout = event_loop.prepare_to_sleep();
//!     for event in wait_for_events(timeout) {
//!         event_loop.on_event(event);
//!     }
//!     if let Some(write) = event_loop.begin_step(true) {
//!         write_log(write);
//!     }
//!     event_loop.end_step();
//! }
//! ```
//!
//! Invariants:
//! * A reply is written only after its turn's records were published.
//! * A parked connection is not read.
//! * A connection that was not read to its end is read again in the next turn, because readiness is
//!   reported only once.
//! * A freed slot is in no list when it is reused.
//! * A connection is at most once in `flush`, `subscribers`, `waiting` and `parked`, and its flag
//!   for that list is then set.

mod accept;
mod backlog;
mod blocked;
mod connection;
mod environment;
mod forward;
mod held_messages;
mod invalidations;
mod links;
mod mailbox;
mod memory;
mod message;
mod outgoing;
mod parsed;
mod revoke;
mod scripts;
mod shutdown;
mod side_streams;
mod socket;
mod stream;
mod stream_header;
mod timers;
mod turn;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use slab::Slab;
use trefoil_clock::Lsn;
use trefoil_telemetry::timing::Event as Slow;

use crate::clients::Mark;
use crate::mail::Mail;
use crate::worker::{Wake, Worker};
use blocked::BlockedClients;
use connection::Connection;
use forward::Upstreams;
use links::Links;
use shutdown::{DRAIN_INTERVAL, Phase};
use side_streams::SideStreams;
use timers::Timers;
use turn::Turn;

pub use environment::{Environment, Event, LinkId, LogWrite, Readiness, Token};
pub use mailbox::{Mailbox, Mailboxes, ProcessHooks, Waker};
pub use message::{Endpoints, ListenerKind, Message, Origin, PeerSocket};
pub use socket::{Socket, write_some};
pub use stream_header::{Purpose, StreamHeader};

pub use crate::worker::TICK;

/// Serves the connections and forwarding links of one worker.
pub struct EventLoop {
    worker: Worker,
    environment: Box<dyn Environment>,
    mailboxes: Arc<Mailboxes>,
    connections: Slab<Connection>,
    turn: Turn,
    /// When the current turn began, until it ends.
    turn_began: Option<Instant>,
    scripts: scripts::Scripts,
    /// Connections to read in the next turn.
    ready: Vec<usize>,
    /// Connections to write at the end of the turn.
    flush: Vec<usize>,
    /// Subscribers with pending messages. Only some are written in each turn, so that replies don't
    /// wait for all of them, and messages that are published meanwhile leave in the same write.
    subscribers: VecDeque<usize>,
    held_messages: held_messages::HeldMessages,
    /// Connections whose next command must be retried.
    parked: Vec<usize>,
    /// Connections that wait in a blocking command.
    blocked: BlockedClients,
    /// Connections whose replies wait for the log.
    waiting: Vec<usize>,
    /// Connections whose peers are slow to read.
    slow: Vec<usize>,
    /// Connections that have held replies back since the last tick; see [`connection::Cork`].
    corked: Vec<usize>,
    /// In the merging modes: the newest record after the last turn that wrote any.
    queued_up_to: Lsn,
    timers: Timers,
    /// The role generation in which the waiting replies were produced.
    role_generation: u64,
    /// [`Replica::corrections`](trefoil_replica::Replica::corrections), as far as they are handled.
    corrections: u64,
    /// Clients with forwarded commands.
    upstreams: Upstreams,
    links: Links,
    side_streams: SideStreams,
    /// The connections that subscribed before this time have been closed.
    lost_before_ms: i64,
    /// Likewise the number of gaps in the keyspace events.
    event_gaps: u64,
    /// The loop must take another turn without waiting for an event.
    needs_turn: bool,
    /// The version of the ACL users that all connections were last checked against.
    users_version: u64,
    /// The version of the routing table that all subscriptions were last checked against.
    slots_version: u64,
    /// Connections have been closed, and their slots may still be in the lists.
    freed: bool,
    /// The mailbox is marked as asleep.
    is_asleep: bool,
    /// New WebSocket clients, until the caller takes them.
    websockets: Vec<(Box<dyn Socket>, Box<Endpoints>)>,
    phase: Phase,
}

impl EventLoop {
    /// Creates the loop of a worker. `mailboxes` must be the [`Post`](crate::mail::Post) of its
    /// node.
    #[must_use]
    pub fn new(
        mut worker: Worker,
        mailboxes: Arc<Mailboxes>,
        environment: Box<dyn Environment>,
    ) -> EventLoop {
        assert!(worker.index < worker.replica.workers, "the worker belongs to its node");
        EventLoop {
            timers: Timers::new(),
            links: Links::default(),
            side_streams: SideStreams::default(),
            lost_before_ms: 0,
            event_gaps: 0,
            scripts: scripts::Scripts::new(&mut worker),
            worker,
            environment,
            mailboxes,
            connections: Slab::new(),
            turn: Turn::default(),
            turn_began: None,
            ready: Vec::new(),
            flush: Vec::new(),
            subscribers: VecDeque::new(),
            held_messages: held_messages::HeldMessages::new(),
            parked: Vec::new(),
            blocked: BlockedClients::default(),
            waiting: Vec::new(),
            slow: Vec::new(),
            corked: Vec::new(),
            queued_up_to: Lsn::ZERO,
            role_generation: 0,
            corrections: 0,
            upstreams: Upstreams::default(),
            needs_turn: false,
            users_version: 0,
            slots_version: 0,
            freed: false,
            is_asleep: false,
            websockets: Vec::new(),
            phase: Phase::Serving,
        }
    }

    /// Returns how long the caller may wait for events before the next [`EventLoop::step`]; `None`
    /// means until the next event. From now on, a message to the loop calls its waker.
    pub fn prepare_to_sleep(&mut self) -> Option<Duration> {
        let timeout = self.timeout();
        self.is_asleep =
            !self.links.has_input() && self.mailboxes.of(self.worker.index).fall_asleep();
        if self.is_asleep { timeout } else { Some(Duration::ZERO) }
    }

    fn timeout(&mut self) -> Option<Duration> {
        if self.is_stopping() {
            return Some(DRAIN_INTERVAL);
        }
        let has_connections = !(self.ready.is_empty() && self.subscribers.is_empty());
        if has_connections || self.needs_turn || self.worker.executor.has_background_work() {
            return Some(Duration::ZERO);
        }
        let blocked = self.blocked.timeout(self.worker.now_ms());
        let has_retries = self.worker.take_timed_retry() || self.has_waiting_messages();
        let timeouts = blocked.into_iter().chain(self.upstreams.timeout(has_retries));
        timeouts.min().filter(|timeout| *timeout < TICK)
    }

    /// Whether replies wait for the log or for other nodes.
    #[must_use]
    pub fn has_held_replies(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn has_waiting_messages(&self) -> bool {
        self.side_streams.is_waiting || !self.held_messages.is_empty()
    }

    /// Records an event. The next [`EventLoop::step`] acts on it.
    pub fn on_event(&mut self, event: Event) {
        self.wake_up();
        match event {
            Event::Wake => {
                self.receive();
                self.on_durable();
            }
            Event::Tick => self.timers.on_tick(),
            Event::Ready(token, readiness) => match LinkId::from_token(token) {
                Some(link) => self.links.on_ready(link, readiness),
                None => self.on_ready(token.0, readiness),
            },
        }
    }

    /// Takes one turn, and leaves its records to the log thread.
    pub fn step(&mut self) {
        self.begin_step(false);
        self.end_step();
    }

    /// Takes a turn up to the write to the log, which is the caller's if `can_write_log`. The disk
    /// may block that write. The loop holds no lock meanwhile and the turn does not depend on the
    /// outcome, so another thread may end the turn and take further ones.
    pub fn begin_step(&mut self, can_write_log: bool) -> Option<LogWrite> {
        assert!(self.scripts.running.is_none(), "turns do not nest");
        self.worker.replica.vitals.on_worker_turn(self.worker.index);
        self.wake_up();
        self.read_links();
        if matches!(self.phase, Phase::Draining { .. }) {
            self.on_durable();
        }
        self.turn_began = Some(Instant::now());
        self.run_commands();
        self.plan_log_write(can_write_log)
    }

    /// Ends the current turn, if there is one: takes the mail and writes the replies.
    pub fn end_step(&mut self) {
        let Some(begun) = self.turn_began.take() else { return };
        self.send_output(begun);
        if self.is_stopping() {
            self.advance_shutdown();
        }
    }

    /// Marks the loop as awake, so that senders need not call its waker until it sleeps again.
    fn wake_up(&mut self) {
        if std::mem::take(&mut self.is_asleep) {
            self.mailboxes.of(self.worker.index).stay_awake();
        }
    }

    fn on_ready(&mut self, key: usize, readiness: Readiness) {
        if readiness.writable {
            self.on_writable(key);
        }
        if readiness.closed {
            self.on_ended(key);
        } else if readiness.readable {
            self.on_readable(key);
        }
    }

    fn on_writable(&mut self, key: usize) {
        if let Some(connection) = self.connections.get_mut(key)
            && connection.on_writable()
        {
            connection.enlist(key, &mut self.flush);
        }
    }

    fn on_readable(&mut self, key: usize) {
        if let Some(connection) = self.connections.get_mut(key)
            && !std::mem::replace(&mut connection.in_ready_list, true)
        {
            self.ready.push(key);
        }
    }

    /// Handles the end of the peer's input.
    fn on_ended(&mut self, key: usize) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        // No further event will come, so the connection is read to its end.
        (connection.peer_ended, connection.reads_until_blocked) = (true, true);
        connection.session.has_ended = true;
        // This must happen before a command of this turn can hand the client an element.
        connection.session.interrupt_wait();
        connection.cancel_forwarded(self.environment.wall_ms());
        self.on_readable(key);
        self.retry_blocked(key);
    }

    fn run_commands(&mut self) {
        let now_ms = self.environment.wall_ms();
        self.worker.begin_turn(now_ms);
        self.check_role_generation();
        self.check_corrections();
        // Before any UNSUBSCRIBE that follows the reply to a publisher.
        self.release_messages();
        self.close_revoked();
        self.leave_moved_channels();
        self.turn.begin(&self.worker.replica.settings, self.timers.now_s(now_ms));
        self.relay();
        self.retry_timed_out(now_ms);
        self.run_parked();
        self.run_ready();
        self.run_deferred_scripts();
        self.run_timers(now_ms);
        self.step_eviction_streams();
        match self.worker.end_turn() {
            Wake::None => {}
            Wake::One(seat) if seat < self.worker.replica.workers => self.mailboxes.of(seat).wake(),
            Wake::One(seat) => self.worker.replica.wake(Wake::One(seat)),
            Wake::All => {
                self.worker.replica.applier.wake();
                self.worker.node.post.wake_peers();
                self.mailboxes.wake_all_but(self.worker.index);
                // Connections that were parked while another held the exclusive gate can continue
                // too.
                self.needs_turn |= !self.parked.is_empty();
            }
        }
    }

    fn send_output(&mut self, begun: Instant) {
        self.send_idle_marks();
        self.send_upstream();
        self.close_subscribers_after_loss();
        self.receive();
        self.flush();
        if self.worker.router().take_due_probe() && !self.environment.try_send_probe() {
            self.worker.node.post.wake_peers();
        }
        self.needs_turn |= self.can_relay() || self.worker.router().collects_reads();
        self.mark_ready();
        let took = begun.elapsed();
        self.worker.node.counters.traffic(self.worker.index).turn_nanos.add(took.as_nanos() as i64);
        self.worker.replica.timing.on_event(Slow::EventLoop, took);
    }

    /// Marks the connections that have more to read, so that an event does not list them twice.
    fn mark_ready(&mut self) {
        for &key in &self.ready {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.in_ready_list = true;
            }
        }
    }

    /// Reads, parses and runs the input of the ready connections, one scratch buffer at a time.
    fn run_ready(&mut self) {
        if self.is_stopping() {
            return;
        }
        let mut ready = std::mem::take(&mut self.ready);
        let mut left = &ready[..];
        while !left.is_empty() {
            let taken =
                self.turn.read(&mut self.connections, left, &mut self.ready, &mut self.flush);
            left = &left[taken..];
            self.run_read();
        }
        ready.clear();
        // The connections that are now in `self.ready` have more to read.
        ready.append(&mut self.ready);
        self.ready = ready;
    }

    fn run_parked(&mut self) {
        self.needs_turn = false;
        if self.parked.is_empty() {
            return;
        }
        for key in std::mem::take(&mut self.parked) {
            if let Some(connection) = self.connections.get_mut(key) {
                debug_assert!(connection.parked, "a second entry would run its input twice");
                if let Some(parsed) = connection.parsed.as_ref().filter(|_| !connection.peer_ended)
                    && self.worker.router().keeps_waiting(&parsed.wait)
                {
                    self.parked.push(key);
                    continue;
                }
                connection.parked = false;
                if connection.congested {
                    // Its requests run once the peer has read its replies; see `on_pending`.
                    continue;
                }
                // A forwarding node half-closes to cancel a wait, and still reads the reply.
                let session = &connection.session;
                if connection.peer_ended && session.waiting.is_some() && !session.is_peer() {
                    connection.closing = true;
                    connection.enlist(key, &mut self.flush);
                    continue;
                }
                // Most reads wait for a barrier. This spares them a system call that finds nothing.
                let may_have_input = connection.parsed.is_none()
                    || connection.has_unread
                    || connection.reads_again();
                self.turn.parse_again(key, connection);
                if may_have_input && !connection.in_ready_list {
                    connection.in_ready_list = true;
                    self.ready.push(key);
                }
            }
        }
        self.run_read();
    }

    fn run_read(&mut self) {
        let lists = turn::Lists {
            flush: &mut self.flush,
            parked: &mut self.parked,
            blocked: &mut self.blocked,
            waiting: &mut self.waiting,
            forwards: &mut self.upstreams.touched,
            needs_turn: &mut self.needs_turn,
        };
        self.turn.run(&mut self.worker, &mut self.connections, lists);
    }

    /// After a role change, answers the writes that were not committed with -UNKNOWN.
    fn check_role_generation(&mut self) {
        let role_generation = self.worker.replica.replication.role_generation();
        if role_generation == self.role_generation {
            return;
        }
        let final_commit = self.worker.replica.replication.final_commit(self.role_generation);
        self.role_generation = role_generation;
        self.retry_all_blocked();
        self.give_up_held_messages();
        for &key in &self.waiting {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let unknown = connection.fail_uncommitted_replies(&self.worker.node, final_commit);
            self.worker.replica.replication.unknown.fetch_add(unknown, Relaxed);
            connection.enlist(key, &mut self.flush);
        }
    }

    /// Closes a connection and removes it from every registry.
    fn close(&mut self, key: usize) {
        if self.scripts.running == Some(key) {
            return self.connections[key].abort();
        }
        let mut connection = self.connections.remove(key);
        self.freed = true;
        self.held_messages.remove(&key);
        self.blocked.remove(key, &connection.session);
        self.worker.close(&mut connection.session);
        let (node, session) = (&self.worker.node, connection.session);
        let has_synced = session.redis_handshake.as_ref().is_some_and(|it| it.request.is_some());
        let is_replica = has_synced && !connection.aborted && !connection.is_forwarded;
        // A replica stays in the registry, so that no CLIENT KILL misses it.
        let id = session.address.id;
        let record = Arc::clone(&session.record);
        if !is_replica {
            node.clients.remove(id);
        }
        if !connection.is_forwarded && !connection.is_attached {
            node.client_counts.on_close(self.worker.index);
            self.environment.on_close(connection.socket, is_replica.then_some(session));
        }
        if is_replica && !record.is_marked(Mark::DETACHED) {
            node.clients.remove(id);
        }
    }

    /// The slot for the next connection. A tick may have freed it since the last flush.
    fn vacant_token(&mut self) -> Token {
        if self.freed {
            self.forget_freed();
        }
        Token(self.connections.vacant_key())
    }

    /// Removes freed slots from every list, before a new connection can reuse them.
    fn forget_freed(&mut self) {
        self.freed = false;
        let EventLoop { ready, flush, parked, waiting, slow, .. } = self;
        for list in [ready, flush, parked, waiting, slow] {
            list.retain(|&key| self.connections.contains(key));
        }
        self.subscribers.retain(|&key| self.connections.contains(key));
    }

    /// Handles the messages in the mailbox. Deliveries to subscribers start to leave with this
    /// turn's replies; any other message may need another turn.
    fn receive(&mut self) {
        for message in self.mailboxes.of(self.worker.index).take() {
            self.needs_turn |= !matches!(message, Message::Mail(Mail::Deliver(_)));
            match message {
                Message::Accepted(socket, endpoints) => self.accept(socket, endpoints),
                Message::SlotConnected(socket, id, target) => self.accept_slot(socket, id, &target),
                Message::Stop if self.is_stopping() => {}
                Message::Stop => self.phase = Phase::StopRequested,
                Message::Mail(mail) => self.on_mail(mail),
                Message::Dialed(link, result) => {
                    self.links.on_connected(link, result, &mut *self.environment);
                }
                Message::Linked(socket, origin) => {
                    self.links.on_accepted(socket, *origin, &mut *self.environment);
                }
            }
        }
    }

    fn on_mail(&mut self, mail: Mail) {
        match mail {
            Mail::Wake => {}
            mail if self.scripts.running.is_some() => self.scripts.held_mail.push(mail),
            Mail::Deliver(delivery) => self.deliver(&delivery),
            Mail::Invalidated(address) => self.invalidate(address, None),
            Mail::Redirected(address, keys) => self.invalidate(address, Some(&keys)),
            Mail::Monitored(lines) => self.deliver_to_monitor(lines),
            Mail::Arrived(arrivals) => self.worker.executor.add_arrivals(arrivals),
            Mail::Resume(address) => {
                let key = address.slot as usize;
                if self.connections.get(key).is_some_and(|it| it.session.address == address) {
                    self.retry_blocked(key);
                }
            }
            Mail::Census(census) => self.side_streams.census.queue.push(census),
            Mail::Evict(address) => self.evict(address),
            Mail::Kill(addresses) => {
                for address in addresses {
                    let slot = address.slot as usize;
                    let Some(connection) = self.connections.get_mut(slot) else { continue };
                    if connection.session.address == address {
                        self.abort(slot);
                    }
                }
            }
        }
    }

    /// Closes a connection at the end of the turn, and discards its unsent output.
    fn abort(&mut self, key: usize) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.abort();
        connection.enlist(key, &mut self.flush);
    }
}
