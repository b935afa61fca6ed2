//! The frames of a forwarding link: a `u8` kind, a `u64` stream id, a `u32` length and the payload.
//!
//! Integers are little-endian. A frame for an unknown stream is ignored, and any other violation
//! closes the link.

use super::{ProtocolError, StreamId};

pub(super) const PAYLOAD_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Starts a stream, and holds its header. Only the dialer sends it, with increasing ids. The
    /// listener may then send [`super::WINDOW_BYTES`], and the dialer has no credit yet.
    Open = 1,
    /// Uses up credit. A command or a reply can span frames.
    Data = 2,
    /// Adds a `u32` of bytes to the credit, which must not exceed [`super::WINDOW_BYTES_MAX`]. The
    /// listener's first one accepts the stream.
    Credit = 3,
    /// The sender has no more data, but still reads. It has no payload.
    Finish = 4,
    /// Ends or refuses the stream, and holds the reason in UTF-8.
    Close = 5,
    /// A few bytes beside the data. It needs no credit, and replaces the stream's previous mark.
    Mark = 6,
    /// Has stream id 0 and no payload. Both ends send them if the dialer's first frame is one.
    Heartbeat = 7,
}

pub(super) struct Frame<'a> {
    pub(super) kind: Kind,
    pub(super) id: StreamId,
    pub(super) payload: &'a [u8],
}

/// Appends a frame. The payload is cut off at the limit.
pub(super) fn encode(out: &mut Vec<u8>, kind: Kind, id: StreamId, payload: &[u8]) {
    let payload = &payload[..payload.len().min(PAYLOAD_BYTES_MAX)];
    out.push(kind as u8);
    out.extend_from_slice(&id.0.to_le_bytes());
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(payload);
}

/// Returns the first frame and the bytes after it, or `None` if it is incomplete.
pub(super) fn decode(bytes: &[u8]) -> Result<Option<(Frame<'_>, &[u8])>, ProtocolError> {
    let Some((kind, rest)) = bytes.split_first() else { return Ok(None) };
    let kind = match kind {
        1 => Kind::Open,
        2 => Kind::Data,
        3 => Kind::Credit,
        4 => Kind::Finish,
        5 => Kind::Close,
        6 => Kind::Mark,
        7 => Kind::Heartbeat,
        _ => return Err(ProtocolError("unknown frame type")),
    };
    let Some((id, rest)) = rest.split_first_chunk() else { return Ok(None) };
    let Some((len, rest)) = rest.split_first_chunk() else { return Ok(None) };
    let (id, len) = (StreamId(u64::from_le_bytes(*id)), u32::from_le_bytes(*len) as usize);
    if len > PAYLOAD_BYTES_MAX {
        return Err(ProtocolError("a frame exceeds 64 KiB"));
    }
    Ok(rest.split_at_checked(len).map(|(payload, rest)| (Frame { kind, id, payload }, rest)))
}
