//! A worker's loop, in phases: read every ready connection, parse, prefetch, run, write the log
//! once, take the mail, then write every connection that has something to say.
//!
//! Reads go into one scratch buffer; only a frame that is not complete is kept by its connection.
//! The order of the phases is worth a quarter of the time at deep pipelines (docs/adr/0002).
//!
//! Invariants: a reply is written after its turn was published; a parked connection is not read
//! from; a connection that stops in the middle of a read is read again next turn, since the socket
//! (edge-triggered) will not tell twice; a slot that was freed is in no list when it is taken again.

mod backlog;
mod connection;
mod feeds;
mod heap;
mod invalidations;
mod mailbox;
mod outgoing;
mod revoke;
mod scripts;
mod sleepers;
mod timers;
mod transport;
mod turn;
mod upstream;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use mio::event::Event;
use mio::{Events, Interest, Poll, Token};
use slab::Slab;
use trefoil_node::clients::Mark;
use trefoil_node::mail::Mail;
use trefoil_node::session::{Restrictions, Session};
use trefoil_node::table::Names;
use trefoil_node::worker::{Wake, Worker};
use trefoil_telemetry::timing::Event as Slow;

use crate::baton::Baton;
use crate::clock::wall_ms;
use crate::front::{Endpoints, ListenerKind};
use crate::redis_links;
use crate::transport::Connector;
use connection::Connection;
use feeds::Feeds;
use heap::Heap;
pub(crate) use mailbox::{Mailbox, Mailboxes, Message};
use sleepers::Sleepers;
use timers::Timers;
pub(crate) use transport::Transport;
use turn::Turn;
use upstream::{Bus, LINK, Links, Upstreams};

/// The mailbox's token; connections have their slab keys.
const MAILBOX: Token = Token(usize::MAX);
/// The token of the periodic timer.
const TICKER: Token = Token(usize::MAX - 1);

const EVENTS_MAX: usize = 1_024;
/// How often timers are looked at.
const TICK: Duration = Duration::from_millis(100);
/// How long a loop that is told to stop waits for its last replies.
const LAST_REPLIES_MAX: Duration = Duration::from_secs(1);
const LAST_REPLIES_TICK: Duration = Duration::from_millis(10);

/// See the module.
pub(crate) struct EventLoop {
    worker: Worker,
    poll: Poll,
    mailboxes: Arc<Mailboxes>,
    /// `None` with `persistence no`.
    baton: Option<Baton>,
    connections: Slab<Connection>,
    turn: Turn,
    scripts: scripts::Scripts,
    /// Connections to be read from in the next turn.
    ready: Vec<usize>,
    /// Connections to be written to at the end of the turn.
    flush: Vec<usize>,
    /// Connections that have messages to get, a few in each turn: whoever waits for a reply does not wait for all of
    /// them, and what is published meanwhile leaves in the same write.
    listeners: VecDeque<usize>,
    /// Connections whose next command could not run.
    parked: Vec<usize>,
    /// Connections whose command waits for data.
    sleepers: Sleepers,
    /// Connections whose replies wait for the log.
    waiting: Vec<usize>,
    /// Connections whose peers are slow to read.
    slow: Vec<usize>,
    timers: Timers,
    heap: Heap,
    /// The reign in which what waits was done.
    role_generation: u64,
    /// Clients with forwarded commands.
    upstreams: Upstreams,
    links: Links,
    /// Used by the first worker only.
    bus: Bus,
    /// Used by the first worker only.
    feeds: Feeds,
    /// A parked connection can go on without being woken.
    impatient: bool,
    /// The version of the ACL users that all connections were last checked against.
    users_version: u64,
    /// The version of the routing table that all subscriptions were last checked against.
    slots_version: u64,
    /// Slots were freed that may still be in lists.
    freed: bool,
    stopping: bool,
}

impl EventLoop {
    /// A loop for a worker; `poll` has its mailbox's waker registered.
    pub(crate) fn new(
        mut worker: Worker,
        poll: Poll,
        mailboxes: Arc<Mailboxes>,
        connector: Connector,
        baton: Option<Baton>,
    ) -> io::Result<EventLoop> {
        Ok(EventLoop {
            timers: Timers::start(poll.registry())?,
            links: Links::new(connector, Arc::clone(mailboxes.of(worker.index))),
            bus: Bus::default(),
            scripts: scripts::Scripts::new(&mut worker),
            worker,
            poll,
            mailboxes,
            baton,
            connections: Slab::new(),
            turn: Turn::default(),
            ready: Vec::new(),
            flush: Vec::new(),
            listeners: VecDeque::new(),
            parked: Vec::new(),
            sleepers: Sleepers::default(),
            waiting: Vec::new(),
            slow: Vec::new(),
            heap: Heap::default(),
            role_generation: 0,
            upstreams: Upstreams::default(),
            feeds: Feeds::default(),
            impatient: false,
            users_version: 0,
            slots_version: 0,
            freed: false,
            stopping: false,
        })
    }

    /// A poll with a mailbox's waker.
    pub(crate) fn poll() -> io::Result<(Poll, mio::Waker)> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), MAILBOX)?;
        Ok((poll, waker))
    }

    /// Runs until it is told to stop.
    pub(crate) fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        while !self.stopping {
            let busy = !(self.ready.is_empty() && self.listeners.is_empty())
                || self.impatient
                || self.worker.has_chores();
            let timeout = match busy {
                true => Some(Duration::ZERO),
                false => {
                    let sleep = self.sleepers.patience(self.worker.writer.now_ms);
                    let puts_off = self.worker.has_put_off() || self.bus.is_waiting;
                    let timeouts = sleep.into_iter().chain(self.upstreams.patience(puts_off));
                    timeouts.min().filter(|timeout| *timeout < TICK)
                }
            };
            self.wait(&mut events, timeout)?;
            self.run_turn();
        }
        self.send_last_replies(&mut events)
    }

    /// Waits for events, unless there is mail, and notes them. The next tick ends any wait.
    fn wait(&mut self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        let mailbox = self.mailboxes.of(self.worker.index);
        let may_sleep = !self.links.has_input() && mailbox.fall_asleep();
        let polled = self.poll.poll(events, if may_sleep { timeout } else { Some(Duration::ZERO) });
        mailbox.stay_awake();
        match polled {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            other => other?,
        }
        for event in &*events {
            self.on_event(event);
        }
        self.read_links();
        Ok(())
    }

    /// What has come before the stop is answered: once the log has it, or once the next leader has done
    /// it. Nothing more is read.
    fn send_last_replies(&mut self, events: &mut Events) -> io::Result<()> {
        let begun = Instant::now();
        let managed = self.worker.node.control_plane.is_managed();
        let is_owed = |it: &Connection| it.is_waiting() || (managed && it.is_at_work());
        self.dismiss_peers();
        let owes = |(_, it): (usize, &Connection)| is_owed(it) && !it.is_write_blocked();
        while (self.connections.iter().any(owes) || self.links.has_output())
            && begun.elapsed() < LAST_REPLIES_MAX
        {
            self.wait(events, Some(LAST_REPLIES_TICK))?;
            self.on_durable();
            self.run_turn();
        }
        Ok(())
    }

    /// What other nodes send is not read any more; they are told, and ask whoever leads next.
    fn dismiss_peers(&mut self) {
        for (key, connection) in &mut self.connections {
            let Connection { session, out, closing, .. } = connection;
            if *closing || !self.worker.dismiss_peer(session, out) {
                continue;
            }
            *closing = true;
            connection.count_reply();
            connection.enlist(key, &mut self.flush);
        }
        self.flush();
    }

    fn on_event(&mut self, event: &Event) {
        if event.token() == MAILBOX {
            self.receive();
            self.on_durable();
            return;
        }
        if event.token() == TICKER {
            return self.timers.on_expired();
        }
        let key = event.token().0;
        if key & LINK != 0 {
            return self.links.on_event(key & !LINK, event);
        }
        if event.is_writable() {
            self.on_writable(key);
        }
        if event.is_read_closed() || event.is_error() {
            self.on_ended(key);
        } else if event.is_readable() {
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

    /// The peer will send nothing more.
    fn on_ended(&mut self, key: usize) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        // No further event will come, so the connection is read to its end.
        (connection.peer_ended, connection.reads_on) = (true, true);
        // Before any command of this turn can hand it an element.
        connection.session.interrupt_wait();
        connection.cancel_forwarded(wall_ms());
        self.on_readable(key);
        self.rouse(key);
    }

    fn run_turn(&mut self) {
        let begun = self.worker.node.timing.is_on().then(Instant::now);
        let now_ms = wall_ms();
        self.worker.begin_turn(now_ms);
        self.notice_reign();
        self.close_revoked();
        self.leave_moved_channels();
        self.turn.begin(&self.worker.node.settings, self.timers.now_s(now_ms));
        self.relay();
        self.rouse_late(now_ms);
        self.run_parked();
        self.run_ready();
        self.run_deferred_scripts();
        self.run_timers(now_ms);
        match self.worker.end_turn() {
            Wake::None => {}
            Wake::One(seat) if seat < self.worker.node.workers => self.mailboxes.of(seat).wake(),
            Wake::One(seat) => self.worker.node.wake(Wake::One(seat)),
            Wake::All => {
                self.worker.node.applier.wake();
                self.worker.node.post.wake_peers();
                self.mailboxes.wake_all_but(self.worker.index);
                // Connections that came before the one that was alone may go on as well.
                self.impatient |= !self.parked.is_empty();
            }
        }
        self.write_log();
        self.send_upstream();
        self.receive();
        self.flush();
        self.impatient |= self.can_relay();
        self.mark_ready();
        if let Some(begun) = begun {
            self.worker.node.timing.on_event(Slow::EventLoop, begun.elapsed());
        }
    }

    /// Keeps events from listing a connection twice that still has more to read.
    fn mark_ready(&mut self) {
        for &key in &self.ready {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.in_ready_list = true;
            }
        }
    }

    /// Reads, parses and runs, a scratch buffer's worth of connections at a time.
    fn run_ready(&mut self) {
        if self.stopping {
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
        // What is in `self.ready` now has more to read.
        ready.append(&mut self.ready);
        self.ready = ready;
    }

    fn run_parked(&mut self) {
        self.impatient = false;
        if self.parked.is_empty() {
            return;
        }
        for key in std::mem::take(&mut self.parked) {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.parked = false;
                if connection.congested {
                    // What it sent is run when its peer has read, see `on_pending`.
                    continue;
                }
                // A forwarding node half-closes to cancel a wait, and still reads the reply.
                let session = &connection.session;
                if connection.peer_ended && session.waiting.is_some() && !session.is_peer() {
                    connection.closing = true;
                    connection.enlist(key, &mut self.flush);
                    continue;
                }
                self.turn.parse_again(key, connection);
                if !connection.in_ready_list {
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
            sleepers: &mut self.sleepers,
            waiting: &mut self.waiting,
            forwards: &mut self.upstreams.touched,
            impatient: &mut self.impatient,
        };
        self.turn.run(&mut self.worker, &mut self.connections, lists);
    }

    /// If the role has changed, it is unknown what becomes of what was not acknowledged before.
    fn notice_reign(&mut self) {
        let role_generation = self.worker.node.replication.role_generation();
        if role_generation == self.role_generation {
            return;
        }
        let final_commit = self.worker.node.replication.final_commit(self.role_generation);
        self.role_generation = role_generation;
        self.rouse_all();
        for &key in &self.waiting {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let unknown = connection.give_replies_of_reign_up(final_commit);
            self.worker.node.replication.unknown.fetch_add(unknown, Relaxed);
            connection.enlist(key, &mut self.flush);
        }
    }

    /// Ends a connection. Everything that anybody keeps about it goes here.
    fn close(&mut self, key: usize) {
        if self.scripts.running == Some(key) {
            return self.connections[key].abort();
        }
        let mut connection = self.connections.remove(key);
        self.freed = true;
        self.sleepers.remove(key, &connection.session);
        self.worker.close(&mut connection.session);
        let is_replica = !connection.aborted && redis_links::is_replica(&connection.session);
        if !is_replica {
            connection.transport.say_goodbye();
        }
        self.worker.node.clients.remove(connection.session.address.id);
        if !connection.transport.is_forwarded() {
            let _ = self.poll.registry().deregister(connection.transport.stream_mut());
            self.worker.node.client_counts.on_close(self.worker.index);
            if is_replica
                && let Err(error) =
                    redis_links::serve(&self.worker.node, connection.session, connection.transport)
            {
                tracing::warn!("cannot serve a Redis replica: {error}");
            }
        }
    }

    /// Takes freed slots out of every list, before a new connection can take them.
    fn forget_freed(&mut self) {
        self.freed = false;
        for list in [&mut self.ready, &mut self.parked, &mut self.waiting, &mut self.slow] {
            list.retain(|&key| self.connections.contains(key));
        }
        self.listeners.retain(|&key| self.connections.contains(key));
    }

    /// Takes what is in the mailbox. Messages to subscribers begin to leave with this turn's replies; what else there
    /// is may need another turn.
    fn receive(&mut self) {
        for message in self.mailboxes.of(self.worker.index).take() {
            self.impatient |= !matches!(message, Message::Mail(Mail::Deliver(_)));
            match message {
                Message::Accepted(transport, ends) => self.accept(transport, &ends),
                Message::Stop => self.stopping = true,
                Message::Mail(mail) => self.on_mail(mail),
                Message::Dialed(id, result) => {
                    self.links.on_connected(id, result, self.poll.registry());
                }
                Message::Linked { stream, client_port } => {
                    self.links.on_accepted(stream, client_port, self.poll.registry());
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
            Mail::Monitored(lines) => self.show(lines),
            Mail::Arrived(mut arrivals) => self.worker.writer.arrivals.append(&mut arrivals),
            Mail::Resume(address) => {
                let key = address.slot as usize;
                if self.connections.get(key).is_some_and(|it| it.session.address == address) {
                    self.rouse(key);
                }
            }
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

    /// Closes a connection at the end of the turn, whatever was to be sent.
    fn abort(&mut self, key: usize) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.abort();
        connection.enlist(key, &mut self.flush);
    }

    fn accept(&mut self, mut transport: Transport, ends: &Endpoints) {
        let node = &self.worker.node;
        let entry = self.connections.vacant_entry();
        let token = Token(entry.key());
        let interest = Interest::READABLE | Interest::WRITABLE;
        if self.poll.registry().register(transport.stream_mut(), token, interest).is_err() {
            node.client_counts.on_close(self.worker.index);
            return;
        }
        let place = (self.worker.index as u32, token.0 as u32);
        let record = node.clients.register(place, ends.peer, ends.local, self.worker.writer.now_ms);
        let mut session = Session::new(record, node.first_restrictions());
        match ends.kind {
            ListenerKind::Unix => session.record.mark(Mark::UNIX),
            ListenerKind::Sentinel => session.restrictions.set(Restrictions::SENTINEL),
            ListenerKind::Memcache => {
                session.names = Names::Gateway;
                // memcached has no redirects.
                session.routes().forwards = Some(true);
            }
            ListenerKind::Resp | ListenerKind::Sql => {}
        }
        entry.insert(Connection::new(transport, session, self.timers.now_s));
    }
}
