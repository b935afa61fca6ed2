//! Frame encoding: `len u32 | crc u32 | kind u8 | fence | body`, little-endian.
//!
//! `len` counts the bytes after the checksum. The checksum is CRC-32C over `len` and those bytes.

use super::body::{put_body, put_fence, read_body};
use super::kind::Kind;
use super::message::{Fence, Message};

/// The size of the length and the checksum.
pub(super) const PREFIX_BYTES: usize = 8;

/// The size of the kind and the fence, which is the smallest valid `len`.
pub(super) const FENCED_BYTES: usize = 1 + 16 + 4 + 8 + 16;

/// The size of an [`Append`](super::Append) frame without its runs.
pub const APPEND_HEAD_BYTES: usize = PREFIX_BYTES + FENCED_BYTES + 33;

/// Appends a message's frame to `out`.
///
/// # Panics
/// If the frame exceeds the limit for its kind. Callers limit batches to
/// [`FRAME_MAX`](super::FRAME_MAX), and the store keeps a single record below 4 GiB.
pub fn encode(fence: &Fence, message: &Message<'_>, out: &mut Vec<u8>) {
    let payload = encode_head(fence, message, out);
    out.extend_from_slice(payload);
}

/// Appends a frame without its payload, and returns the payload, which must be sent next. Records
/// and snapshot chunks thus reach the socket without a copy.
///
/// # Panics
/// As [`encode`] does.
#[must_use = "the payload belongs behind the head"]
pub fn encode_head<'a>(fence: &Fence, message: &Message<'a>, out: &mut Vec<u8>) -> &'a [u8] {
    let start = out.len();
    out.extend_from_slice(&[0; PREFIX_BYTES]);
    out.push(message.kind() as u8);
    put_fence(out, fence);
    let payload = put_body(out, message);
    let bytes = out.len() - start - PREFIX_BYTES + payload.len();
    let len = u32::try_from(bytes).expect("a frame is shorter than 4 GiB");
    assert!(len <= message.kind().len_max(), "a frame is no longer than its kind allows");
    let crc = checksum(len, &[&out[start + PREFIX_BYTES..], payload]);
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    out[start + 4..start + PREFIX_BYTES].copy_from_slice(&crc.to_le_bytes());
    payload
}

/// Appends a message's kind and body, as the content of a [`Message::Compressed`].
pub fn encode_unframed(message: &Message<'_>, out: &mut Vec<u8>) {
    out.push(message.kind() as u8);
    let payload = put_body(out, message);
    out.extend_from_slice(payload);
}

/// Decodes the content of a [`Message::Compressed`], which must be an Append or a Chunk.
#[must_use]
pub fn decode_unframed(bytes: &[u8]) -> Option<Message<'_>> {
    let (&kind, body) = bytes.split_first()?;
    read_body(Kind::from_byte(kind).filter(|it| matches!(it, Kind::Append | Kind::Chunk))?, body)
}

/// CRC-32C over `len` and the concatenation of `parts`.
pub(super) fn checksum(len: u32, parts: &[&[u8]]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    digest.update(&len.to_le_bytes());
    for part in parts {
        digest.update(part);
    }
    digest.finalize() as u32
}
