//! One WebSocket connection: its buffers, and its limits on rate and output.

use std::io::ErrorKind;
use std::net::SocketAddr;

use trefoil_node::event_loop::{Socket, write_some};

use crate::frame::{self, Reader};
use crate::message::Dialect;

/// This many bytes count as one message toward the rate limit.
const BYTES_PER_MESSAGE: usize = 4 << 10;
/// Larger output buffers are freed as soon as they are empty.
const KEPT_BYTES_MAX: usize = 1 << 10;
/// All the output that a connection gets before it opens a document. Counting what was sent also
/// bounds the kernel's buffer.
const ANONYMOUS_OUTPUT_MAX: usize = 64 << 10;

/// The life cycle of a connection. It only moves forward.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Handshake,
    Open,
    /// The client has left. The connection closes once its last edits are stored.
    Ending,
    /// The last words are queued. Input is discarded, because closing with unread input would lose
    /// them.
    Closing {
        until_ms: u64,
    },
}

/// The result of one read.
pub(crate) enum Received {
    Bytes(usize),
    Nothing,
    End,
}

/// The document that a connection's URL names, if its client turns out to be y-websocket.
pub(crate) struct Target {
    pub(crate) key: Vec<u8>,
    pub(crate) token: String,
    pub(crate) is_granted: bool,
}

/// A document that a Hocuspocus client wants to sync, but has no valid token for.
pub(crate) struct Denied {
    pub(crate) prefix: Box<[u8]>,
    /// The watermarks of the client's copy.
    pub(crate) watermarks: Vec<u32>,
    /// The client's count of unsynced changes.
    pub(crate) unsynced: usize,
    /// When the client is next asked for a token, and the delay that leads to that time.
    pub(crate) ask_ms: u64,
    pub(crate) delay_ms: u64,
}

/// A connection. Times are on the monotonic clock.
pub(crate) struct Browser {
    pub(crate) socket: Box<dyn Socket>,
    /// The client's address and this node's.
    pub(crate) ends: (SocketAddr, SocketAddr),
    pub(crate) phase: Phase,
    pub(crate) dialect: Dialect,
    /// Set until the first message has shown the dialect.
    pub(crate) target: Option<Target>,
    pub(crate) editors: Vec<usize>,
    pub(crate) denied: Vec<Denied>,
    pub(crate) reader: Reader,
    /// A message that cannot be handled yet. Nothing is read until it has been.
    pub(crate) stalled: Option<Vec<u8>>,
    /// It has a document open, or is kept so that it does not send a refused edit again.
    pub(crate) is_admitted: bool,
    /// It has opened a document at some time.
    pub(crate) had_access: bool,
    /// Its output was discarded for lack of memory, so it must be dropped.
    pub(crate) is_abandoned: bool,
    pub(crate) is_readable: bool,
    /// The socket has reported its end, so it is read until that is reached.
    pub(crate) has_ended: bool,
    /// The client expects nothing but the close frame.
    pub(crate) has_left: bool,
    pub(crate) is_write_blocked: bool,
    pub(crate) is_pinged: bool,
    pub(crate) in_ready_list: bool,
    pub(crate) in_flush_list: bool,
    pub(crate) accepted_ms: u64,
    pub(crate) opened_ms: u64,
    pub(crate) received_ms: u64,
    pub(crate) sent_ms: u64,
    pub(crate) out: Vec<u8>,
    written: usize,
    /// The bytes that the socket has taken in all.
    sent_bytes: usize,
    /// The longest message since `out` was empty. One document always fits, whatever the output
    /// limit.
    longest: usize,
    /// Writing has failed. The edits that the client has sent are still read.
    is_broken: bool,
    /// The time in microseconds at which its messages so far are paid for.
    paid_us: u64,
}

impl Browser {
    pub(crate) fn new(
        socket: Box<dyn Socket>,
        ends: (SocketAddr, SocketAddr),
        now_ms: u64,
    ) -> Self {
        Browser {
            socket,
            ends,
            phase: Phase::Handshake,
            dialect: Dialect::Hocuspocus,
            target: None,
            editors: Vec::new(),
            denied: Vec::new(),
            reader: Reader::default(),
            stalled: None,
            is_admitted: false,
            had_access: false,
            is_abandoned: false,
            is_readable: false,
            has_ended: false,
            has_left: false,
            is_write_blocked: false,
            is_pinged: false,
            in_ready_list: false,
            in_flush_list: false,
            accepted_ms: now_ms,
            opened_ms: now_ms,
            received_ms: now_ms,
            sent_ms: now_ms,
            out: Vec::new(),
            written: 0,
            sent_bytes: 0,
            longest: 0,
            is_broken: false,
            paid_us: 0,
        }
    }

    /// Reads once into the frame reader.
    pub(crate) fn read(&mut self, scratch: &mut [u8], now_ms: u64) -> Received {
        if !self.is_readable {
            return Received::Nothing;
        }
        match self.socket.read(scratch) {
            Ok(0) => Received::End,
            Ok(len) => {
                self.is_readable =
                    len == scratch.len() || self.has_ended || self.socket.reads_in_pieces();
                (self.received_ms, self.is_pinged) = (now_ms, false);
                self.reader.push(&scratch[..len]);
                Received::Bytes(len)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Received::Bytes(0),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.is_readable = false;
                Received::Nothing
            }
            Err(_) => Received::End,
        }
    }

    /// The bytes that it holds, without its editors.
    pub(crate) fn memory(&self) -> usize {
        let denied =
            |it: &Denied| size_of::<Denied>() + it.prefix.len() + size_of_val(&*it.watermarks);
        size_of::<Browser>()
            + self.socket.memory()
            + self.out.capacity()
            + self.reader.memory()
            + self.stalled.as_ref().map_or(0, Vec::len)
            + self.target.as_ref().map_or(0, |it| it.key.len() + it.token.len())
            + self.denied.iter().map(denied).sum::<usize>()
    }

    /// Whether all that the client has sent has been handled.
    pub(crate) fn is_drained(&self) -> bool {
        !self.is_readable && self.stalled.is_none() && self.reader.unread().is_empty()
    }

    /// Counts work toward a limit of `rate` messages per second, where 0 is no limit.
    pub(crate) fn charge(&mut self, messages: usize, bytes: usize, rate: u64, now_ms: u64) {
        let cost_us = (messages + bytes / BYTES_PER_MESSAGE) as u64 * 1_000_000;
        self.paid_us = self.paid_us.max(now_ms * 1_000) + cost_us.checked_div(rate).unwrap_or(0);
    }

    /// Whether it is more than a second's worth of messages ahead of its rate limit.
    pub(crate) fn is_throttled(&self, now_ms: u64) -> bool {
        self.paid_us / 1_000 > now_ms + 1_000
    }

    /// Queues a message, unless the client is beyond the output limit already.
    pub(crate) fn send(&mut self, prefix: &[u8], message: &[u8], limit: usize, now_ms: u64) {
        if self.phase == Phase::Open && !self.is_broken && !self.is_overrun(limit) {
            frame::write_message(&mut self.out, &[prefix, message]);
            (self.longest, self.sent_ms) = (self.longest.max(message.len()), now_ms);
        }
    }

    /// Whether the client reads too slowly. It may have missed messages, so it must be
    /// disconnected.
    pub(crate) fn is_overrun(&self, limit: usize) -> bool {
        let unsent = self.out.len() - self.written;
        unsent > limit + self.longest
            || (!self.had_access && self.sent_bytes + unsent > ANONYMOUS_OUTPUT_MAX)
    }

    /// Frees the output now. If the socket does not take all of it, the connection is lost.
    pub(crate) fn flush_or_abandon(&mut self, limit: usize) {
        let has_missed_messages = self.is_overrun(limit);
        self.flush();
        if self.is_write_blocked || has_missed_messages {
            (self.is_abandoned, self.is_broken) = (true, true);
            self.flush();
        }
    }

    /// Writes what the socket takes, and returns whether that was everything.
    pub(crate) fn flush(&mut self) -> bool {
        if !self.is_write_blocked && !self.is_broken {
            match write_some(&mut *self.socket, &self.out[self.written..]) {
                Ok(len) => {
                    self.written += len;
                    self.sent_bytes = self.sent_bytes.saturating_add(len);
                }
                Err(_) => self.is_broken = true,
            }
        }
        self.is_write_blocked = !self.is_broken && self.written < self.out.len();
        if !self.is_write_blocked {
            self.out.clear();
            self.out.shrink_to(KEPT_BYTES_MAX);
            (self.written, self.longest) = (0, 0);
        } else if 2 * self.written > self.out.len() {
            self.out.drain(..std::mem::take(&mut self.written));
        }
        self.is_broken || !(self.is_write_blocked || self.socket.has_unsent())
    }
}
