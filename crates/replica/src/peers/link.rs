//! The interface between a driver that talks over one byte stream and the code that carries it.
//!
//! The driver makes every decision and reads no clock. Its carrier, a thread of the server or the
//! simulator, steps it and then serves its [`Link`]:
//!
//! 1. If [`Link::take_dial`] has a request, it drops any connection, dials, and reports the result.
//! 2. If the link is neither open nor dialing, it drops the connection.
//! 3. It sends [`Link::unsent`], and receives only while [`Link::wants_input`].
//! 4. It steps the driver again after any of these events, and at the deadline.
//!
//! A driver produces no more data while output is unsent, and asks for input only when it has
//! no complete message, so both buffers hold about one message. An early step is harmless.

use std::sync::OnceLock;

use trefoil_clock::NodeId;
use trefoil_wire::peer::FrameReader;

/// The capacity that an empty output buffer keeps.
const KEPT_BYTES: usize = 256 << 10;

/// A reading of the node's two clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    /// The monotonic clock, in microseconds because some waits are shorter than a millisecond.
    pub uptime_us: u64,
    /// The node's time in Unix milliseconds.
    pub wall_ms: u64,
}

/// A state machine that owns at most one connection at a time.
pub trait LinkDriver {
    /// Does a bounded amount of work. If more is ready, the deadline is not in the future.
    fn step(&mut self, now: Now);
    /// The uptime at which the next step is due.
    fn deadline_us(&self) -> u64;
    /// The driver's connection.
    fn link(&mut self) -> &mut Link;
    /// Whether the driver has ended, so that it and its connection can be dropped.
    fn is_finished(&self) -> bool;
}

/// A connection that a driver asks for. The carrier limits the time that dialing takes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Dial {
    /// An authenticated shard link to this node. Its carrier gives it to an importer.
    Shard(NodeId),
    /// A replication link to a peer address. The driver runs the peer handshake itself.
    Replication {
        /// The host name or IP address.
        host: String,
        /// The peer port.
        port: u16,
    },
}

/// The reason why a connection has ended or could not be made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Disconnect {
    /// The peer closed it.
    Eof,
    /// An error, as text for the operator.
    Failed(String),
}

#[derive(Default, Debug)]
enum State {
    #[default]
    Closed,
    /// Holds the request until the carrier takes it.
    Dialing(Option<Dial>),
    Open,
    Broken(Disconnect),
}

/// The state and the buffers of a driver's connection.
#[derive(Default, Debug)]
pub struct Link {
    state: State,
    /// Bytes that arrived before a disconnect stay readable.
    pub(crate) input: FrameReader,
    pub(crate) output: Vec<u8>,
    /// The length of the part of `output` that has been sent.
    sent: usize,
    /// The driver needs more input than it has.
    pub(crate) is_starved: bool,
    /// Counts connects, sends and receives, for idle timeouts.
    pub(crate) events: u64,
    /// Counts only the receives of this connection.
    pub(crate) receives: u64,
}

impl Link {
    /// Takes the driver's request for a new connection, which replaces any earlier one.
    pub fn take_dial(&mut self) -> Option<Dial> {
        match &mut self.state {
            State::Dialing(request) => request.take(),
            _ => None,
        }
    }

    /// Whether the driver waits for the result of a dial.
    #[must_use]
    pub fn is_dialing(&self) -> bool {
        matches!(self.state, State::Dialing(_))
    }

    /// Whether the link is connected.
    #[must_use]
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// The dial has succeeded. This is ignored if the driver has given it up.
    pub fn on_connected(&mut self) {
        if matches!(self.state, State::Dialing(None)) {
            self.state = State::Open;
            self.events += 1;
        }
    }

    /// The dial has failed, or the connection has ended.
    pub fn on_closed(&mut self, reason: Disconnect) {
        if matches!(self.state, State::Dialing(None) | State::Open) {
            self.state = State::Broken(reason);
        }
    }

    /// Whether the driver waits for bytes from the peer.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.is_open() && self.is_starved
    }

    /// Room for received bytes. [`Link::filled`] reports how many were stored.
    pub fn space(&mut self) -> &mut [u8] {
        self.input.space()
    }

    /// This many bytes were stored in [`Link::space`].
    pub fn filled(&mut self, bytes: usize) {
        self.input.filled(bytes);
        self.on_input(bytes);
    }

    /// Copies received bytes into the link.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.input.feed(bytes);
        self.on_input(bytes.len());
    }

    fn on_input(&mut self, bytes: usize) {
        self.is_starved &= bytes == 0;
        self.receives += u64::from(bytes > 0);
        self.events += u64::from(bytes > 0);
    }

    /// The bytes to send now.
    #[must_use]
    pub fn unsent(&self) -> &[u8] {
        if self.is_open() { &self.output[self.sent..] } else { &[] }
    }

    /// This many bytes of [`Link::unsent`] were sent.
    ///
    /// # Panics
    /// If fewer were unsent.
    pub fn on_sent(&mut self, bytes: usize) {
        assert!(bytes <= self.unsent().len(), "more bytes were sent than were queued");
        self.sent += bytes;
        self.events += u64::from(bytes > 0);
        if self.sent == self.output.len() {
            self.sent = 0;
            self.output.clear();
            self.output.shrink_to(KEPT_BYTES);
        }
    }

    /// A link that the peer has dialed.
    pub(crate) fn accepted() -> Link {
        Link { state: State::Open, ..Link::default() }
    }

    /// Asks for a new connection. Output can be queued at once.
    pub(crate) fn dial(&mut self, target: Dial) {
        self.close();
        self.state = State::Dialing(Some(target));
    }

    /// Drops the connection and both buffers.
    pub(crate) fn close(&mut self) {
        *self = Link { events: self.events, ..Link::default() };
    }

    /// The reason that the carrier has reported, if the link is broken.
    pub(crate) fn disconnect(&self) -> Option<&Disconnect> {
        match &self.state {
            State::Broken(reason) => Some(reason),
            _ => None,
        }
    }
}

/// Measures for how long a link has had no event.
#[derive(Default)]
pub(crate) struct IdleTimer {
    seen: Option<u64>,
    since_us: u64,
}

impl IdleTimer {
    /// The time since the first call that saw this count of events. Time that the driver spent on
    /// the last event therefore does not count against the peer.
    pub(crate) fn idle_us(&mut self, events: u64, now_us: u64) -> u64 {
        if self.seen.replace(events) != Some(events) {
            self.since_us = now_us;
        }
        now_us.saturating_sub(self.since_us)
    }
}

/// A callback into the process, for example to wake a driver's carrier. It does nothing until set.
#[derive(Default)]
pub struct Hook(OnceLock<Box<dyn Fn() + Send + Sync>>);

impl Hook {
    /// Sets the callback, unless there is one.
    pub fn set(&self, callback: impl Fn() + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(callback));
    }

    pub(crate) fn call(&self) {
        if let Some(callback) = self.0.get() {
            callback();
        }
    }
}
