//! Encoding primitives of streams. The `take_` functions return `None` on truncated input.

use super::StreamId;
use crate::varint;
pub(super) use crate::varint::put as put_varint;
pub(super) use crate::varint::put_bytes;

#[inline(always)]
pub(super) fn take_varint(input: &mut &[u8]) -> Option<u64> {
    // Two bytes are common here: sequence numbers and the lengths of entries.
    if let [low @ 0x80..=0xff, high @ ..0x80, ref rest @ ..] = **input {
        *input = rest;
        return Some(u64::from(low & 0x7f) | u64::from(high) << 7);
    }
    varint::take(input).ok()
}

#[inline(always)]
pub(super) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    varint::take_bytes(input).ok()
}

pub(super) fn take_array<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (bytes, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*bytes)
}

pub(super) fn take_u64(input: &mut &[u8]) -> Option<u64> {
    take_array(input).map(u64::from_be_bytes)
}

pub(super) fn take_id(input: &mut &[u8]) -> Option<StreamId> {
    take_array(input).map(StreamId::from_bytes)
}

/// Appends the output of `write`, preceded by its length.
#[inline]
pub(super) fn put_framed(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.push(0);
    write(out);
    let end = out.len();
    let len = end - start - 1;
    if len < 0x80 {
        out[start] = len as u8;
        return;
    }
    out[start] = len as u8 | 0x80;
    put_varint(out, len as u64 >> 7);
    let width = out.len() - end;
    out[start + 1..].rotate_right(width);
}
