//! LEB128 integers and length-prefixed byte strings, as the log writes them.

use crate::decode_error::DecodeError;

#[inline]
pub(crate) fn put(out: &mut Vec<u8>, value: u64) {
    if value < 0x80 { out.push(value as u8) } else { put_long(out, value) }
}

fn put_long(out: &mut Vec<u8>, mut value: u64) {
    let (mut bytes, mut last) = (0u128, 0);
    while value >= 0x80 {
        bytes |= u128::from(value as u8 | 0x80) << (8 * last);
        (value, last) = (value >> 7, last + 1);
    }
    bytes |= u128::from(value) << (8 * last);
    // A fixed-length copy is inlined instead of calling `memcpy`.
    let len = out.len() + last + 1;
    out.extend_from_slice(&bytes.to_le_bytes());
    out.truncate(len);
}

#[inline(always)]
pub(crate) fn take(input: &mut &[u8]) -> Result<u64, DecodeError> {
    match **input {
        [byte @ ..0x80, ref rest @ ..] => {
            *input = rest;
            Ok(byte.into())
        }
        _ => take_long(input),
    }
}

fn take_long(input: &mut &[u8]) -> Result<u64, DecodeError> {
    let mut value = 0u64;
    for (i, &byte) in input.iter().enumerate().take(10) {
        let bits = u64::from(byte & 0x7f);
        if i == 9 && bits > 1 {
            return Err(DecodeError::Overlong);
        }
        value |= bits << (7 * i);
        if byte < 0x80 {
            *input = &input[i + 1..];
            return Ok(value);
        }
    }
    Err(if input.len() < 10 { DecodeError::Truncated } else { DecodeError::Overlong })
}

#[inline]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[inline(always)]
pub(crate) fn take_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let len = take(input)?;
    let len = usize::try_from(len).map_err(|_| DecodeError::Truncated)?;
    let (bytes, rest) = input.split_at_checked(len).ok_or(DecodeError::Truncated)?;
    *input = rest;
    Ok(bytes)
}
