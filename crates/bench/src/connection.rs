//! One benchmark connection: its requests in flight, its unsent bytes and its replies.
//!
//! Invariants:
//! * `outstanding` is the sum of the replies that `batches` still expect.
//! * Replies are matched to batches in order.
//! * If a batch ends with a closing command (`--then`), its requests complete with the reply to
//!   that command.
//! * Bytes wait in `unsent` only after the socket was full, and all later bytes queue after them.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::time::Instant;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use crate::replies::{ReplyCounter, ReplyFault};
use crate::stats::Stats;

/// In an open loop, a connection with this many unsent bytes takes no further batch.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// The run's clock: nanoseconds since the run began.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunClock(Instant);

impl RunClock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now_ns(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }
}

/// An error that aborts a run. The measurements so far are lost, and the server is unaffected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkerFault {
    #[error(
        "the server closed a connection with {outstanding} requests in flight; check its log \
         for a shutdown or a client or output buffer limit"
    )]
    Closed { outstanding: u32 },
    #[error("a connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("{0}. Is this the plaintext port of a RESP server?")]
    Reply(#[from] ReplyFault),
    #[error(
        "the server sent more replies than it was asked for; commands that answer more than once (SUBSCRIBE, MONITOR) cannot be measured"
    )]
    Unasked,
    #[error(
        "no reply for {seconds} s with {outstanding} requests in flight: the server is stalled \
         or the command blocks. Raise --timeout to wait longer"
    )]
    Silent { seconds: f64, outstanding: u64 },
}

/// Requests whose latency is measured from the same instant.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batch {
    since_ns: u64,
    /// The number of replies still expected, at least 1.
    left: u32,
    /// The number of requests that complete with the last reply; 0 if each completes with its own.
    counted_last: u32,
}

impl Batch {
    /// A batch in which each request completes with its own reply.
    pub(crate) fn open(requests: u32, since_ns: u64) -> Self {
        Self { since_ns, left: requests, counted_last: 0 }
    }

    /// A batch followed by a closing command, whose reply completes all of the requests.
    pub(crate) fn closed(requests: u32, since_ns: u64) -> Self {
        Self { since_ns, left: requests + 1, counted_last: requests }
    }

    /// The number of replies still expected.
    pub(crate) fn replies(&self) -> u32 {
        self.left
    }

    /// Whether only the closing command's reply is still expected.
    fn waits_for_closing(&self) -> bool {
        self.counted_last > 0 && self.left == 1
    }

    /// Accounts for `replies` replies, and returns the number of requests that they complete.
    fn settle(&mut self, replies: u32) -> u32 {
        self.left -= replies;
        match self.counted_last {
            0 => replies,
            requests if self.left == 0 => requests,
            _ => 0,
        }
    }
}

/// A benchmark connection that has completed its handshake.
#[derive(Debug)]
pub(crate) struct Connection {
    stream: TcpStream,
    replies: ReplyCounter,
    batches: VecDeque<Batch>,
    outstanding: u32,
    unsent: Vec<u8>,
    /// How much of `unsent` has been sent.
    sent: usize,
}

/// The worker's state that a connection needs to read and record replies.
#[derive(Debug)]
pub(crate) struct ReadContext<'a> {
    pub(crate) clock: RunClock,
    /// Only batches that start at this time or later are measured.
    pub(crate) measure_from_ns: u64,
    pub(crate) scratch: &'a mut [u8],
    pub(crate) stats: &'a mut Stats,
}

impl Connection {
    pub(crate) fn new(stream: std::net::TcpStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream: TcpStream::from_std(stream),
            replies: ReplyCounter::default(),
            batches: VecDeque::new(),
            outstanding: 0,
            unsent: Vec::new(),
            sent: 0,
        })
    }

    pub(crate) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut self.stream, token, Interest::READABLE | Interest::WRITABLE)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.outstanding == 0
    }

    /// Whether `count` more requests stay within `bound`, and the backlog of unsent bytes is small.
    pub(crate) fn has_room(&self, count: u32, bound: u32) -> bool {
        self.outstanding + count <= bound && self.unsent.len() - self.sent < UNSENT_BYTES_MAX
    }

    /// Sends the requests of a batch.
    pub(crate) fn send(&mut self, bytes: &[u8], batch: Batch) -> io::Result<()> {
        self.batches.push_back(batch);
        self.outstanding += batch.left;
        self.put(bytes)
    }

    /// Sends the closing command if all requests of the oldest batch are answered. Returns whether
    /// it did.
    pub(crate) fn close_batch(&mut self, closing: &[u8]) -> io::Result<bool> {
        let waits = self.batches.front().is_some_and(|batch| batch.waits_for_closing());
        if waits {
            self.put(closing)?;
        }
        Ok(waits)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        let taken = if self.unsent.is_empty() { write_some(&mut self.stream, bytes)? } else { 0 };
        self.unsent.extend_from_slice(&bytes[taken..]);
        Ok(())
    }

    /// Sends queued bytes after the socket has become writable.
    pub(crate) fn on_writable(&mut self) -> io::Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        self.sent += write_some(&mut self.stream, &self.unsent[self.sent..])?;
        if self.sent == self.unsent.len() {
            self.unsent.clear();
            self.sent = 0;
        } else if self.sent > UNSENT_BYTES_MAX {
            self.unsent.drain(..self.sent);
            self.sent = 0;
        }
        Ok(())
    }

    /// Reads the available replies, matches them to batches, and returns their number.
    pub(crate) fn on_readable(
        &mut self,
        context: &mut ReadContext<'_>,
    ) -> Result<u32, WorkerFault> {
        let mut answered = 0;
        loop {
            let len = match self.stream.read(context.scratch) {
                Ok(0) => return Err(WorkerFault::Closed { outstanding: self.outstanding }),
                Ok(len) => len,
                Err(err) if err.kind() == ErrorKind::WouldBlock => break,
                Err(err) if err.kind() == ErrorKind::Interrupted => continue,
                Err(err) => return Err(err.into()),
            };
            let now_ns = context.clock.now_ns();
            let stats = &mut *context.stats;
            stats.bytes_received += len as u64;
            let replies = self.replies.feed(&context.scratch[..len], &mut stats.tally)?;
            self.settle(replies, now_ns, context.measure_from_ns, stats)?;
            answered += replies;
            // A short read has drained the socket. Further bytes raise a new event.
            if len < context.scratch.len() {
                break;
            }
        }
        Ok(answered)
    }

    fn settle(
        &mut self,
        replies: u32,
        now_ns: u64,
        measure_from_ns: u64,
        stats: &mut Stats,
    ) -> Result<(), WorkerFault> {
        let mut unsettled = replies;
        while unsettled > 0 {
            let batch = self.batches.front_mut().ok_or(WorkerFault::Unasked)?;
            let settled = batch.left.min(unsettled);
            let counted = batch.settle(settled);
            if counted > 0 && batch.since_ns >= measure_from_ns {
                stats.on_replies(counted, batch.since_ns, now_ns);
            }
            unsettled -= settled;
            self.outstanding -= settled;
            if batch.left == 0 {
                self.batches.pop_front();
            }
        }
        Ok(())
    }
}

/// Writes until the socket would block, and returns the number of bytes written.
fn write_some(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<usize> {
    let mut taken = 0;
    while taken < bytes.len() {
        match stream.write(&bytes[taken..]) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(len) => taken += len,
            Err(err) if err.kind() == ErrorKind::WouldBlock => break,
            Err(err) if err.kind() == ErrorKind::Interrupted => {}
            Err(err) => return Err(err),
        }
    }
    Ok(taken)
}
