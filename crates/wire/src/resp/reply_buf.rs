//! The output buffer of one connection. Large values are referenced instead of copied.
//!
//! The output stream consists of everything that was appended, in order: the buffer's own bytes,
//! which were copied into it, interleaved with referenced values. A position is an offset from the
//! connection's first byte, so a reply gate can record how much may be sent as one number. An own
//! offset is the same, but counts only own bytes. The caller decides what to send and when.
//!
//! Invariants:
//! * `sent <= position`, and nothing below `sent` is read again.
//! * The values in `shared` are ordered by position, and none is empty when it is appended.
//! * An empty buffer holds no heap memory after it is shrunk.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::num::NonZeroU64;
use std::sync::Arc;

use super::piece::{Piece, SharedBytes};

/// The bytes to send in one round from a reply with lazy pieces.
const LAZY_ROUND_BYTES: u64 = 256 << 10;

/// Sent bytes are dropped once there are this many and they make up at least half of the buffer.
const COMPACT_LEN_MIN: usize = 4096;

/// A reply of up to this many bytes is never refused for lack of memory.
const EXEMPT_REPLY_BYTES: u64 = 1 << 20;
/// A buffer that grows is copied, and the allocator keeps its earlier copies for a while.
const COPIES_PER_GROWTH: u64 = 3;

/// Replies that have not been written to the socket yet.
#[derive(Debug, Default)]
pub struct ReplyBuf {
    /// The own bytes, starting at own offset `own_base`. Replies append here without updating any
    /// other field.
    pub(super) bytes: Vec<u8>,
    /// How many of `bytes` have been sent.
    head: usize,
    /// The number of own bytes that were sent and dropped from `bytes`.
    own_base: u64,
    /// Referenced values that have not been sent entirely.
    shared: VecDeque<Shared>,
    /// How many bytes of the first referenced value have been sent.
    shared_sent: usize,
    /// The total length of all referenced values ever appended, including those that were sent.
    shared_total: u64,
    /// Position up to which everything was sent.
    sent: u64,
    /// The own offset that the next reply must not reach; `None` if there is no limit.
    own_limit: Option<NonZeroU64>,
    /// The low bits of the own offset at which that reply starts. Every connection has a buffer, so
    /// these fields are small.
    own_start: u32,
    memory: Memory,
}

/// The memory into which a buffer may grow.
#[derive(Clone, Copy, Debug, Default)]
enum Memory {
    #[default]
    Unlimited,
    /// The largest capacity, in MiB.
    Available(u16),
    /// A string did not fit and was left out, so the reply is incomplete.
    Exhausted,
}

/// A reply has copied more bytes than its client's output limit allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyTooLong;

/// A referenced value and its place in the stream.
#[derive(Debug)]
struct Shared {
    /// The number of own bytes before it, since the start of the connection.
    own: u64,
    /// Position of its first byte.
    start: u64,
    value: Piece,
}

impl ReplyBuf {
    /// An empty buffer without heap memory.
    pub fn new() -> Self {
        Self::default()
    }

    /// The position after the last appended byte.
    #[inline]
    pub fn position(&self) -> u64 {
        self.own_end() + self.shared_total
    }

    /// The position after the last sent byte.
    #[inline]
    pub fn sent(&self) -> u64 {
        self.sent
    }

    /// Limits the next reply to `len` copied bytes. Referenced values need no extra memory, and do
    /// not count.
    #[inline]
    pub fn allow(&mut self, len: u64) {
        self.own_start = self.own_end() as u32;
        self.own_limit = NonZeroU64::new(self.own_end().saturating_add(len).wrapping_add(1));
    }

    /// Raises the limit of [`ReplyBuf::allow`] by `len` bytes.
    #[inline]
    pub fn allow_more(&mut self, len: u64) {
        self.own_limit = self.own_limit.map(|limit| limit.saturating_add(len));
    }

    /// Leaves out the bulk strings for which the buffer would need more than `available` bytes of
    /// memory, until [`ReplyBuf::end_memory_limit`].
    #[inline]
    pub fn begin_memory_limit(&mut self, available: u64) {
        let capacity_mb = u16::try_from((available >> 20) / COPIES_PER_GROWTH);
        self.memory = capacity_mb.map_or(Memory::Unlimited, Memory::Available);
    }

    /// Returns whether a string was left out. The caller must then discard the reply.
    #[inline]
    #[must_use]
    pub fn end_memory_limit(&mut self) -> bool {
        matches!(std::mem::take(&mut self.memory), Memory::Exhausted)
    }

    /// Makes room for `len` more bytes, unless that exceeds the memory limit.
    #[inline]
    pub(super) fn try_reserve(&mut self, len: usize) -> bool {
        self.bytes.capacity() - self.bytes.len() >= len || self.grow(len)
    }

    #[cold]
    fn grow(&mut self, len: usize) -> bool {
        let needed = self.bytes.len() + len;
        let reply_len =
            u64::from((self.own_end() as u32).wrapping_sub(self.own_start)) + len as u64;
        let capacity_max = match self.memory {
            Memory::Unlimited => u64::MAX,
            Memory::Exhausted => return false,
            Memory::Available(_) if reply_len <= EXEMPT_REPLY_BYTES => u64::MAX,
            Memory::Available(megabytes) => u64::from(megabytes) << 20,
        };
        if needed as u64 > capacity_max {
            self.memory = Memory::Exhausted;
            return false;
        }
        if 2 * self.bytes.capacity() as u64 > capacity_max {
            self.bytes.reserve_exact(capacity_max as usize - self.bytes.len());
        } else {
            self.bytes.reserve(len);
        }
        true
    }

    /// Checks the reply against the limit set by [`ReplyBuf::allow`]. The buffer never truncates a
    /// reply by itself. A command that can generate a long reply from little data must call this as
    /// it writes, and stop on an error.
    ///
    /// # Errors
    /// The reply exceeds the limit, or the memory that is available for it.
    #[inline]
    pub fn check_len(&self) -> Result<(), ReplyTooLong> {
        match self.own_limit {
            Some(limit) if self.own_end() >= limit.get() => Err(ReplyTooLong),
            _ if matches!(self.memory, Memory::Exhausted) => Err(ReplyTooLong),
            _ => Ok(()),
        }
    }

    /// The number of bytes that were appended but not sent.
    #[inline]
    pub fn len(&self) -> usize {
        (self.position() - self.sent) as usize
    }

    /// Whether everything was sent.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.position() == self.sent
    }

    /// Memory that the buffer keeps alive, in bytes, referenced values included.
    pub fn memory(&self) -> usize {
        let referenced = match self.shared.front() {
            Some(first) => self.shared_total - (first.start - first.own),
            None => 0,
        };
        self.bytes.capacity()
            + self.shared.capacity() * size_of::<Shared>()
            + usize::try_from(referenced).unwrap_or(usize::MAX)
    }

    /// Makes room for `len` more bytes, so that a long reply is not moved while it is appended.
    #[inline]
    pub fn reserve(&mut self, len: usize) {
        self.try_reserve(len);
    }

    /// Appends raw bytes.
    #[inline]
    pub fn extend(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends a value by reference. This pays off for values of a few KiB or more.
    pub fn extend_shared(&mut self, value: &SharedBytes) {
        self.extend_piece(Piece::shared(Arc::clone(value)));
    }

    /// Appends a piece, which is dropped as soon as it has been sent.
    pub fn extend_piece(&mut self, value: Piece) {
        let (own, start) = (self.own_end(), self.position());
        if value.len > 0 {
            self.shared_total += value.len as u64;
            self.shared.push_back(Shared { own, start, value });
        }
    }

    /// The position up to which to send in one round: `upto`, or less if that would encode many
    /// lazy pieces. It is after [`ReplyBuf::sent`] if `upto` is.
    #[inline]
    pub fn round_end(&self, upto: u64) -> u64 {
        /// Bounds the search, so that a long queue of shared values is not scanned in every round.
        const LOOKED_AT_MAX: usize = 1_024;
        let mut values = self.shared.iter().enumerate();
        let stop = values.find(|(at, it)| it.value.is_lazy() || *at == LOOKED_AT_MAX);
        stop.map_or(upto, |(_, it)| upto.min(it.start.max(self.sent) + LAZY_ROUND_BYTES))
    }

    /// The next contiguous run of unsent bytes below position `upto`; empty if there are none.
    #[inline]
    pub fn next_slice(&self, upto: u64) -> &[u8] {
        self.pieces(upto).next().unwrap_or_default()
    }

    /// Fills `out` with the unsent bytes below position `upto`, and returns the number of entries
    /// filled. Slices that do not fit are left for the next call.
    pub fn io_slices<'a>(&'a self, upto: u64, out: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (entry, piece) in out.iter_mut().zip(self.pieces(upto)) {
            *entry = IoSlice::new(piece);
            filled += 1;
        }
        filled
    }

    /// Marks the next `count` bytes as sent. Panics if fewer bytes are unsent.
    pub fn advance(&mut self, count: usize) {
        assert!(count <= self.len(), "only what was appended can have been sent");
        self.sent += count as u64;
        if self.is_empty() {
            self.forget_sent();
            return;
        }
        let mut left = count;
        while left > 0 {
            let own_end = self.shared.front().map_or(self.bytes.len(), |s| self.index_of(s.own));
            let own = left.min(own_end - self.head);
            self.head += own;
            left -= own;
            if self.head == own_end {
                left -= self.advance_shared(left);
            }
        }
        self.compact();
    }

    /// Appends to `out` the bytes from `position` on, which must be the start of an unsent reply.
    pub fn copy_from(&self, position: u64, out: &mut Vec<u8>) {
        let later = self.shared.iter().rev().take_while(|value| value.start >= position).count();
        let later = self.shared.range(self.shared.len() - later..);
        let later_len: u64 = later.clone().map(|it| it.value.len as u64).sum();
        let mut from = self.index_of(position - (self.shared_total - later_len));
        for Shared { own, value, .. } in later {
            let to = self.index_of(*own);
            out.extend_from_slice(&self.bytes[std::mem::replace(&mut from, to)..to]);
            out.extend_from_slice(value.bytes());
        }
        out.extend_from_slice(&self.bytes[from..]);
    }

    /// Returns all unsent bytes in one vector.
    #[must_use]
    pub fn into_bytes(mut self) -> Vec<u8> {
        if self.shared.is_empty() && self.head == 0 {
            return self.bytes;
        }
        let mut bytes = Vec::with_capacity(self.len());
        while !self.is_empty() {
            let piece = self.next_slice(self.position());
            bytes.extend_from_slice(piece);
            let len = piece.len();
            self.advance(len);
        }
        bytes
    }

    /// Discards all unsent bytes.
    pub fn clear(&mut self) {
        self.truncate_to(self.sent);
        self.forget_sent();
    }

    /// Discards everything after `position`, so that another reply can take its place. Panics if
    /// bytes after `position` were already sent, or if it is beyond the end.
    pub fn truncate_to(&mut self, position: u64) {
        assert!(self.sent <= position && position <= self.position(), "cut among unsent bytes");
        while let Some(last) = self.shared.back_mut() {
            let keep = position.saturating_sub(last.start).min(last.value.len as u64) as usize;
            self.shared_total -= (last.value.len - keep) as u64;
            last.value.len = keep;
            if keep > 0 {
                break;
            }
            self.shared.pop_back();
        }
        let own = self.index_of(position - self.shared_total);
        self.bytes.truncate(own);
        if self.is_empty() {
            self.forget_sent();
        }
    }

    /// Frees the memory that the unsent bytes do not need.
    pub fn shrink(&mut self) {
        self.drop_head();
        self.bytes.shrink_to_fit();
        self.shared.shrink_to_fit();
    }

    /// Number of own bytes ever appended.
    #[inline]
    pub(super) fn own_end(&self) -> u64 {
        self.own_base + self.bytes.len() as u64
    }

    /// Replaces the `old_len` bytes at own offset `own` with `header`, which must be at least as
    /// long. Everything after it is shifted.
    pub(super) fn replace_header(&mut self, own: u64, old_len: usize, header: &[u8]) {
        let at = self.index_of(own);
        assert!(at >= self.head && header.len() >= old_len, "a header is set once, before sending");
        let grown = header.len() - old_len;
        if grown > 0 {
            let end = self.bytes.len();
            self.bytes.resize(end + grown, 0);
            self.bytes.copy_within(at + old_len..end, at + header.len());
            for value in self.shared.iter_mut().rev().take_while(|value| value.own > own) {
                value.own += grown as u64;
                value.start += grown as u64;
            }
        }
        self.bytes[at..at + header.len()].copy_from_slice(header);
    }

    /// Converts an own offset to an index into `bytes`.
    #[inline]
    fn index_of(&self, own: u64) -> usize {
        (own - self.own_base) as usize
    }

    /// Marks up to `count` bytes of the first referenced value as sent, and returns how many.
    fn advance_shared(&mut self, count: usize) -> usize {
        let Some(first) = self.shared.front() else {
            return 0;
        };
        let left = first.value.len - self.shared_sent;
        if count < left {
            self.shared_sent += count;
            return count;
        }
        self.shared.pop_front();
        self.shared_sent = 0;
        left
    }

    /// Resets the buffer after everything was sent, and keeps its capacity.
    fn forget_sent(&mut self) {
        self.own_base = self.own_end();
        self.bytes.clear();
        self.head = 0;
        self.shared.clear();
        self.shared_sent = 0;
    }

    /// Moves the unsent bytes to the front if at least as many were sent, so that each byte is
    /// moved less than once on average.
    fn compact(&mut self) {
        if self.head >= COMPACT_LEN_MIN && self.head >= self.bytes.len() / 2 {
            self.drop_head();
        }
    }

    /// Drops the own bytes that were sent.
    fn drop_head(&mut self) {
        self.bytes.drain(..self.head);
        self.own_base += self.head as u64;
        self.head = 0;
    }

    /// Iterates over the unsent bytes below `upto`, in contiguous slices.
    #[inline]
    fn pieces(&self, upto: u64) -> Pieces<'_> {
        let left = upto.min(self.position()).saturating_sub(self.sent) as usize;
        Pieces { buf: self, own: self.head, next: 0, skip: self.shared_sent, left }
    }
}

/// An iterator over the unsent bytes.
struct Pieces<'a> {
    buf: &'a ReplyBuf,
    /// Index of the next own byte.
    own: usize,
    /// Index of the next referenced value.
    next: usize,
    /// The number of bytes to skip at the start of that value.
    skip: usize,
    /// The number of bytes that remain to be returned.
    left: usize,
}

impl<'a> Iterator for Pieces<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let buf = self.buf;
        while self.left > 0 {
            let shared = buf.shared.get(self.next);
            let own_end = shared.map_or(buf.bytes.len(), |s| buf.index_of(s.own));
            let piece = if self.own < own_end {
                let own = &buf.bytes[self.own..own_end];
                self.own = own_end;
                own
            } else {
                let shared = shared?;
                let value = &shared.value.bytes()[self.skip..];
                self.skip = 0;
                self.next += 1;
                value
            };
            let piece = &piece[..piece.len().min(self.left)];
            self.left -= piece.len();
            if !piece.is_empty() {
                return Some(piece);
            }
        }
        None
    }
}
