//! Buffering and framing for a link to another node. The caller owns the socket.

use std::net::IpAddr;

use trefoil_clock::{Lsn, NodeId};
use trefoil_wire::peer::{Credentials, Fence, FrameReader, Handshaker, Hello, Message, encode};

use crate::peers::compression::Compressor;

/// A link is not read while this many received bytes are unprocessed.
const UNREAD_MAX: usize = 16 << 20;

/// The time that a closing link has to send its remaining output, which is then discarded. A silent
/// connection never takes it, and a follower dials again only once its link is gone.
const CLOSE_TIMEOUT_MS: u64 = 5_000;

/// The receive buffer and handshake state of a link.
pub(super) struct Inbound {
    pub(super) reader: FrameReader,
    /// Present during the handshake.
    pub(super) handshake: Option<Handshaker>,
    /// The peer's id, after the handshake.
    pub(super) peer: Option<NodeId>,
    /// The protocol version, if the link must be closed when the feature level rises above it.
    pub(super) version: Option<u16>,
    /// When the link was opened.
    pub(super) since_ms: u64,
    /// When data last arrived.
    pub(super) heard_ms: u64,
    /// The buffer holds only part of one message, so reading must continue past the size limit.
    pub(super) incomplete: bool,
    /// Bytes have arrived since the link was last processed.
    pub(super) has_news: bool,
    /// The peer compresses, so a few unread bytes may hold a whole window of records.
    pub(super) is_compressed: bool,
    /// This node opened the link, so the other end is its leader.
    pub(super) dialled: bool,
    /// The source address of an accepted connection.
    pub(super) ip: Option<IpAddr>,
    /// The peer's client port, after the handshake.
    pub(super) client_port: u16,
}

impl Inbound {
    pub(super) fn dialled(
        own: Hello,
        client_host: String,
        credentials: Credentials,
        now_ms: u64,
        out: &mut Outbound,
    ) -> Inbound {
        let handshake = Handshaker::dial_leader(own, client_host, credentials, &mut out.bytes);
        Inbound::new(handshake, now_ms, true)
    }

    pub(super) fn accepted(
        own: Hello,
        credentials: Credentials,
        now_ms: u64,
        ip: Option<IpAddr>,
    ) -> Inbound {
        let handshake = Handshaker::accept(own, credentials);
        Inbound { ip, ..Inbound::new(handshake, now_ms, false) }
    }

    fn new(handshake: Handshaker, now_ms: u64, dialled: bool) -> Inbound {
        Inbound {
            reader: FrameReader::new(),
            handshake: Some(handshake),
            peer: None,
            version: None,
            since_ms: now_ms,
            heard_ms: now_ms,
            incomplete: false,
            has_news: false,
            is_compressed: false,
            dialled,
            ip: None,
            client_port: 0,
        }
    }

    /// Whether there is room to read more from the socket.
    pub(super) fn has_room(&self) -> bool {
        self.incomplete || self.reader.unread().len() < UNREAD_MAX
    }
}

/// The send buffer of a link.
#[derive(Default)]
pub struct Outbound {
    bytes: Vec<u8>,
    /// How many of the bytes have been sent.
    sent: usize,
    /// How many of the last bytes are [held](super::batching).
    held: usize,
    /// The link closes once these bytes are sent.
    closing: bool,
    /// When a closing link is given up.
    closes_by_ms: Option<u64>,
    /// Whether to compress records and chunks for a follower.
    pub(super) compresses: bool,
    pub(super) compressor: Compressor,
    /// The size of all frames so far, after compression.
    pub(super) total_bytes: u64,
    /// The value of `total_bytes` after the last records or chunk.
    data_end: u64,
    /// The newest record that the follower has been asked to sync.
    pub(super) sync_requested: u64,
    /// The newest record that the follower has acknowledged, and whether it was released by then.
    pub(super) acknowledged: Lsn,
    pub(super) is_spare: bool,
}

/// More bytes than this are not held, so that the follower can still log them inline.
const HELD_MAX: usize = 8 << 10;

/// The largest buffer that is kept for reuse.
const KEPT_MAX: usize = 8 << 20;

/// The most unsent bytes that are moved to the front of the buffer. Only a huge record exceeds it.
const MOVED_MAX: usize = 64 << 20;

/// Frees a buffer that a large record has grown, once its contents are no longer needed.
pub(super) fn release_if_large(buffer: &mut Vec<u8>) {
    if buffer.capacity() > KEPT_MAX {
        *buffer = Vec::new();
    }
}

impl Outbound {
    /// The bytes waiting to be sent.
    #[must_use]
    pub fn unsent(&self) -> &[u8] {
        &self.bytes[self.sent..self.bytes.len() - self.held]
    }

    /// The unsent bytes up to the last records or chunk. Later publications must not starve those.
    pub(super) fn data_backlog(&self) -> usize {
        self.unsent().len().saturating_sub((self.total_bytes - self.data_end) as usize)
    }

    /// Consumes sent bytes.
    ///
    /// # Panics
    /// If fewer are buffered.
    pub fn advance(&mut self, bytes: usize) {
        assert!(bytes <= self.unsent().len(), "only queued bytes are sent");
        self.sent += bytes;
        if self.sent == self.bytes.len() {
            self.sent = 0;
            self.bytes.clear();
            release_if_large(&mut self.bytes);
        } else if self.unsent().len() <= self.sent.min(MOVED_MAX) {
            // The buffer of a saturated link never becomes empty.
            self.bytes.drain(..std::mem::take(&mut self.sent));
        }
    }

    /// Whether the link must be closed once its output is sent.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.closing
    }

    /// Whether the link has been closing for too long. The first call after [`Self::close`] starts
    /// the timer, and the driver's periodic report causes the later ones.
    pub(super) fn is_overdue(&mut self, now_ms: u64) -> bool {
        self.closing && *self.closes_by_ms.get_or_insert(now_ms + CLOSE_TIMEOUT_MS) <= now_ms
    }

    pub(super) fn close(&mut self) {
        self.closing = true;
        self.release();
    }

    /// Lets the held bytes leave.
    pub(super) fn release(&mut self) {
        self.held = 0;
    }

    /// Holds the messages that `put` queues if `may_hold`, until a later one is not held.
    pub(super) fn hold_if(&mut self, may_hold: bool, put: impl FnOnce(&mut Outbound)) {
        let first = self.bytes.len() - self.held;
        put(self);
        if may_hold && self.bytes.len() - first <= HELD_MAX {
            self.held = self.bytes.len() - first;
        }
    }

    pub(super) fn handshake(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    pub(super) fn put(&mut self, fence: &Fence, message: &Message<'_>) {
        if !self.closing {
            let start = self.bytes.len();
            encode(fence, message, &mut self.bytes);
            self.total_bytes += (self.bytes.len() - start) as u64;
            self.release();
        }
    }

    /// Queues a message with a large payload, compressed if the link and its kind allow that.
    pub(super) fn put_large(&mut self, fence: &Fence, message: &Message<'_>) {
        let mut buffer = Vec::new();
        let wrapped =
            if self.compresses { self.compressor.wrap(message, &mut buffer) } else { None };
        self.put(fence, wrapped.as_ref().unwrap_or(message));
        if matches!(message, Message::Append(_) | Message::Chunk(_)) {
            self.data_end = self.total_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_that_never_empties_stays_small_and_keeps_held_bytes() {
        let mut out = Outbound::default();
        out.handshake().push(0);
        for round in 1..=100 {
            out.handshake().extend([round; 100]);
            out.advance(100);
            assert!(out.unsent() == [round] && out.bytes.len() < 300);
        }
        out.hold_if(true, |out| out.handshake().extend([1, 2]));
        out.advance(1);
        assert!(out.unsent().is_empty());
        out.close();
        assert_eq!(out.unsent(), [1, 2]);
    }

    #[test]
    fn only_a_closing_link_runs_out_of_time() {
        let mut out = Outbound::default();
        assert!(!out.is_overdue(0) && !out.is_overdue(60_000));
        out.close();
        let overdue =
            [0, CLOSE_TIMEOUT_MS - 1, CLOSE_TIMEOUT_MS].map(|it| out.is_overdue(it + 60_000));
        assert_eq!(overdue, [false, false, true]);
    }
}
