//! Splits a byte stream into frames and decodes them.
//!
//! The caller reads from its socket directly into [`FrameReader::space`], and messages borrow the
//! buffer until the next call. The handshake uses the same buffer through [`FrameReader::unread`]
//! and [`FrameReader::consume`].
//!
//! Invariants:
//! * `start <= end <= buf.len()`, and the unread bytes are `buf[start..end]`.
//! * The buffer grows to at most twice the bytes received plus a constant. A declared length alone
//!   never makes it grow.
//! * Nothing is decoded after an error.

use super::body::read_body;
use super::error::FrameError;
use super::frame::{FENCED_BYTES, PREFIX_BYTES, checksum};
use super::input::Input;
use super::kind::Kind;
use super::message::{Fence, Message};

/// The smallest slice that [`FrameReader::space`] returns.
const SPACE_MIN: usize = 64 << 10;
/// A buffer that has grown beyond this is freed once it is empty.
const KEEP_MAX: usize = 4 << 20;

/// Buffers incoming bytes and returns complete messages.
#[derive(Debug, Default)]
pub struct FrameReader {
    /// Fully initialized, so its length is its usable size.
    buf: Vec<u8>,
    /// The index of the first unread byte.
    start: usize,
    /// The index after the last received byte.
    end: usize,
    /// The error that ended the stream.
    broken: Option<FrameError>,
}

impl FrameReader {
    /// An empty reader.
    #[must_use]
    pub fn new() -> FrameReader {
        FrameReader::default()
    }

    /// Returns at least 64 KiB to read into. Call [`FrameReader::filled`] afterwards.
    pub fn space(&mut self) -> &mut [u8] {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
            if self.buf.len() > KEEP_MAX {
                self.buf = Vec::new();
            }
        }
        if self.buf.len() - self.end < SPACE_MIN {
            self.buf.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if self.buf.len() - self.end < SPACE_MIN {
            let mut len = (2 * self.end).max(2 * SPACE_MIN);
            // The buffer stops doubling at the end of a large frame.
            let frame = Input::new(self.unread()).u32().unwrap_or(0) as usize + PREFIX_BYTES;
            if frame > self.end.max(KEEP_MAX) {
                len = len.min(frame + SPACE_MIN);
            }
            self.buf.reserve_exact(len - self.buf.len());
            self.buf.resize(len, 0);
        }
        &mut self.buf[self.end..]
    }

    /// Records that `bytes` bytes were written to the start of [`FrameReader::space`].
    ///
    /// # Panics
    /// If the space was smaller than that.
    pub fn filled(&mut self, bytes: usize) {
        assert!(bytes <= self.buf.len() - self.end, "the bytes fit into the space");
        self.end += bytes;
    }

    /// Copies bytes into the buffer.
    pub fn feed(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let space = self.space();
            let count = space.len().min(bytes.len());
            space[..count].copy_from_slice(&bytes[..count]);
            self.filled(count);
            bytes = &bytes[count..];
        }
    }

    /// The bytes that have been received and not consumed.
    #[must_use]
    pub fn unread(&self) -> &[u8] {
        &self.buf[self.start..self.end]
    }

    /// Discards the first `bytes` unread bytes, which the handshake has processed.
    ///
    /// # Panics
    /// If fewer bytes are unread.
    pub fn consume(&mut self, bytes: usize) {
        assert!(bytes <= self.end - self.start, "only received bytes are consumed");
        self.start += bytes;
    }

    /// The buffer's capacity in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.buf.capacity()
    }

    /// The kind and the fence that the next frame claims to have. Nothing is verified.
    #[must_use]
    pub fn peek(&self) -> Option<(Kind, Fence)> {
        let (&kind, rest) = self.unread().get(PREFIX_BYTES..)?.split_first()?;
        Some((Kind::from_byte(kind)?, Input::new(rest).fence()?))
    }

    /// Decodes the next message, or returns `None` if it is incomplete.
    ///
    /// # Errors
    /// The stream is invalid and the link must be closed. Further calls return the same error.
    pub fn next_message(&mut self) -> Result<Option<(Fence, Message<'_>)>, FrameError> {
        if let Some(error) = self.broken {
            return Err(error);
        }
        match frame_at(&self.buf[self.start..self.end]) {
            Ok(None) => Ok(None),
            Ok(Some(bytes)) => {
                let frame = self.start..self.start + bytes;
                self.start = frame.end;
                read_frame(&self.buf[frame]).map(Some).inspect_err(|error| {
                    self.broken = Some(*error);
                })
            }
            Err(error) => {
                self.broken = Some(error);
                Err(error)
            }
        }
    }
}

/// The total length of the frame at the start of `bytes`, or `None` if it is incomplete.
fn frame_at(bytes: &[u8]) -> Result<Option<usize>, FrameError> {
    let mut input = Input::new(bytes);
    let Some(len) = input.u32() else { return Ok(None) };
    if (len as usize) < FENCED_BYTES {
        return Err(FrameError::TooShort { bytes: len });
    }
    let Some(&byte) = bytes.get(PREFIX_BYTES) else { return Ok(None) };
    let kind = Kind::from_byte(byte).ok_or(FrameError::UnknownKind { kind: byte })?;
    if len > kind.len_max() {
        return Err(FrameError::TooLong { kind: byte, bytes: len, max: kind.len_max() });
    }
    let bytes_all = PREFIX_BYTES + len as usize;
    Ok((bytes.len() >= bytes_all).then_some(bytes_all))
}

/// Verifies and decodes a complete frame.
fn read_frame(frame: &[u8]) -> Result<(Fence, Message<'_>), FrameError> {
    let (prefix, rest) = frame.split_at(PREFIX_BYTES);
    let len = rest.len() as u32;
    let byte = rest[0];
    if prefix[4..] != checksum(len, &[rest]).to_le_bytes() {
        return Err(FrameError::Checksum { bytes: len });
    }
    let malformed = FrameError::Malformed { kind: byte };
    let mut input = Input::new(&rest[1..]);
    let fence = input.fence().ok_or(malformed)?;
    let kind = Kind::from_byte(byte).ok_or(FrameError::UnknownKind { kind: byte })?;
    let message = read_body(kind, input.rest()).ok_or(malformed)?;
    Ok((fence, message))
}
