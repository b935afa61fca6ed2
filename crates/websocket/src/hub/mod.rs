//! The WebSocket clients of one worker.
//!
//! A *browser* is a connection. An *editor* is one document that a browser has open; it has its own
//! pipe to the event loop, logged in as its ACL user. A *room* is the editors of one key; its
//! *feed* is a blocked DOC.READ, so editors receive an edit only after the store has acknowledged
//! it.
//!
//! Invariants: an editor's browser and room exist; a room has an editor.

mod awareness;
mod browsers;
mod budget;
mod denied;
mod editors;
mod receipts;
mod rooms;
mod sync;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slab::Slab;
use trefoil_node::event_loop::{Endpoints, EventLoop, Readiness, Socket};
use trefoil_node::node::Node;

use crate::access::Policy;
use crate::browser::Browser;
use crate::close::Close;
use crate::pipe::{Owner, Pipes};
use awareness::Awareness;
use budget::Budget;
use editors::Editor;
use rooms::Room;

/// The interval at which deadlines are checked. The event loop's own tick wakes the thread.
const SWEEP_MS: u64 = 50;
/// Bytes read from one browser in one turn.
const READ_BYTES: usize = 32 << 10;
/// Documents that one run asks for. The loop copies all of them before memory is measured again.
const LOADS_MAX: usize = 2;
/// Editors are disconnected after the store has failed for this long, so that users notice.
const FAILING_MS_MAX: u64 = 20_000;
/// How long an editor waits for the creation of its document to be replicated here.
const CREATION_WAIT_MS: u64 = 5_000;

/// The sockets' side of a hub's caller.
pub trait Network: Send {
    /// Starts reporting a socket's readiness to [`Hub::on_ready`], under this id.
    fn register(&mut self, id: usize, socket: &mut dyn Socket) -> io::Result<()>;

    /// Closes a socket.
    fn close(&mut self, socket: Box<dyn Socket>);
}

/// The current time, in milliseconds.
#[derive(Clone, Copy, Default)]
pub struct Now {
    /// The node's Unix time, for tokens.
    pub wall_ms: u64,
    /// A clock that never goes back, for everything else.
    pub ms: u64,
}

/// The parameters `websocket-max-message-size`, `websocket-rate-limit` and
/// `websocket-output-limit`.
#[derive(Clone, Copy, Default)]
struct Limits {
    message_bytes: usize,
    rate: u64,
    output_bytes: usize,
}

/// Serves the WebSocket clients of one worker. Call [`Hub::run`] before and after each turn of its
/// event loop.
pub struct Hub {
    node: Arc<Node>,
    worker: usize,
    network: Box<dyn Network>,
    browsers: Slab<Browser>,
    editors: Slab<Editor>,
    rooms: Slab<Room>,
    rooms_by_key: BTreeMap<Arc<[u8]>, usize>,
    pipes: Pipes,
    awareness: Awareness,
    /// Browsers to read from, and to write to.
    ready: Vec<usize>,
    flush: Vec<usize>,
    /// New browsers that may not have opened a document yet, oldest first.
    unadmitted: VecDeque<usize>,
    scratch: Vec<u8>,
    policy: Policy,
    users_version: u64,
    limits: Limits,
    budget: Budget,
    /// The documents that this run has asked for.
    loads: usize,
    now: Now,
    sweep_ms: u64,
}

impl Hub {
    /// Creates the hub of a worker. `id` tells its presence messages from those of all other hubs.
    #[must_use]
    pub fn new(node: Arc<Node>, worker: usize, id: u64, network: Box<dyn Network>) -> Hub {
        Hub {
            node,
            worker,
            network,
            browsers: Slab::new(),
            editors: Slab::new(),
            rooms: Slab::new(),
            rooms_by_key: BTreeMap::new(),
            pipes: Pipes::default(),
            awareness: Awareness::new(id),
            ready: Vec::new(),
            flush: Vec::new(),
            unadmitted: VecDeque::new(),
            scratch: vec![0; READ_BYTES],
            policy: Policy::default(),
            users_version: 0,
            limits: Limits::default(),
            budget: Budget::default(),
            loads: 0,
            now: Now::default(),
            sweep_ms: 0,
        }
    }

    /// Takes a new connection, which the acceptor has counted for this worker.
    pub fn accept(&mut self, socket: Box<dyn Socket>, ends: &Endpoints, now: Now) {
        let id = self.browsers.insert(Browser::new(socket, (ends.peer, ends.local), now.ms));
        if self.network.register(id, &mut *self.browsers[id].socket).is_err() {
            return self.drop_browser(id);
        }
        self.limit_unadmitted(id);
    }

    /// Records an event of a registered socket.
    pub fn on_ready(&mut self, id: usize, readiness: Readiness) {
        let Some(browser) = self.browsers.get_mut(id) else { return };
        browser.has_ended |= readiness.closed;
        browser.is_readable |= readiness.readable || readiness.closed;
        let was_blocked = browser.is_write_blocked || browser.socket.has_unsent();
        if was_blocked && (readiness.writable || readiness.closed) {
            browser.is_write_blocked = false;
            self.want_flush(id);
        }
        self.want_read(id);
    }

    /// How long the caller may wait for events, if that is less than a tick.
    #[must_use]
    pub fn timeout(&self) -> Option<Duration> {
        let wait_ms =
            if self.ready.is_empty() { self.awareness.wait_ms(self.now) } else { Some(0) };
        wait_ms.map(Duration::from_millis)
    }

    /// Handles the loop's replies and the browsers' messages, and writes to the browsers.
    pub fn run(&mut self, event_loop: &mut EventLoop, now: Now) {
        let settings = &self.node.replica.settings.websocket;
        self.now = now;
        self.limits = Limits {
            message_bytes: settings.message_bytes_max.load(Relaxed) as usize,
            rate: settings.rate_max.load(Relaxed),
            output_bytes: settings.output_bytes_max.load(Relaxed) as usize,
        };
        // Before the replies, so that nobody receives an edit after losing access.
        if self.node.have_users_changed(&mut self.users_version) {
            self.recheck_editors();
        }
        for owner in self.pipes.take_ready() {
            match owner {
                Owner::Editor(editor) => self.on_editor_replies(editor),
                Owner::Feed(room) => self.on_feed_replies(room),
                Owner::Presence => self.on_presence_messages(),
            }
        }
        let is_sweep_due = now.ms >= self.sweep_ms;
        if is_sweep_due {
            self.sweep_ms = now.ms + SWEEP_MS;
            self.sweep(event_loop);
        }
        self.read_browsers(event_loop);
        self.send_presence();
        self.flush_browsers();
        if is_sweep_due || self.budget.is_outdated() {
            self.limit_memory(event_loop);
        }
        self.pipes.notify(event_loop);
    }

    fn read_browsers(&mut self, event_loop: &mut EventLoop) {
        let mut ready = std::mem::take(&mut self.ready).into_iter();
        self.loads = 0;
        while self.loads < LOADS_MAX
            && let Some(browser) = ready.next()
        {
            self.read_browser(browser, event_loop);
        }
        self.ready.splice(..0, ready);
    }

    /// Tells all browsers that the node is stopping.
    pub fn stop(mut self) {
        for id in ids(&self.browsers) {
            self.close_browser(id, &Close::new(Close::GOING_AWAY, "the node is stopping"));
        }
        self.flush_browsers();
        ids(&self.browsers).into_iter().for_each(|id| self.drop_browser(id));
    }

    fn sweep(&mut self, event_loop: &mut EventLoop) {
        self.refresh_policy();
        self.limit_connections();
        ids(&self.browsers).into_iter().for_each(|id| self.sweep_browser(id));
        ids(&self.editors).into_iter().for_each(|id| self.sweep_editor(id));
        ids(&self.rooms).into_iter().for_each(|id| self.sweep_room(id, event_loop));
        self.keep_subscribed(event_loop);
    }

    fn want_read(&mut self, id: usize) {
        if !std::mem::replace(&mut self.browsers[id].in_ready_list, true) {
            self.ready.push(id);
        }
    }

    fn want_flush(&mut self, id: usize) {
        if !std::mem::replace(&mut self.browsers[id].in_flush_list, true) {
            self.flush.push(id);
        }
    }

    /// Queues an encoded message for an editor.
    fn send_encoded(&mut self, editor: usize, message: &[u8]) {
        let Editor { browser, ref prefix, .. } = self.editors[editor];
        self.browsers[browser].send(prefix, message, self.limits.output_bytes, self.now.ms);
        // One large update is copied for every editor of its document.
        if !self.budget.spend(message.len()) {
            self.browsers[browser].flush_or_abandon(self.limits.output_bytes);
        }
        self.want_flush(browser);
    }
}

fn ids<T>(slab: &Slab<T>) -> Vec<usize> {
    slab.iter().map(|(id, _)| id).collect()
}
