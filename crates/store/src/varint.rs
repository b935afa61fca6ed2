//! LEB128 integers and length-prefixed byte strings, as the log writes them.

use crate::decode_error::DecodeError;

#[inline]
pub(crate) fn put(out: &mut Vec<u8>, value: u64) {
    if value < 0x80 { out.push(value as u8) } else { put_long(out, value) }
}

/// Spreads the bits over the bytes without a loop, because every timestamp takes nine of them.
fn put_long(out: &mut Vec<u8>, value: u64) {
    let last = (value | 1).ilog2() as usize / 7;
    let low = (value & 0x0fff_ffff) | ((value << 4) & 0x0fff_ffff_0000_0000);
    let low = (low & 0x0000_3fff_0000_3fff) | ((low << 2) & 0x3fff_0000_3fff_0000);
    let low = (low & 0x007f_007f_007f_007f) | ((low << 1) & 0x7f00_7f00_7f00_7f00);
    let high = (value >> 56) | (value >> 63 << 8);
    let continued = 0x80_8080_8080_8080_8080 >> (8 * (9 - last));
    let bytes = u128::from(low) | (u128::from(high) << 64) | continued;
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

/// Gathers the bits without a loop if it can read ahead, because every timestamp has nine bytes.
fn take_long(input: &mut &[u8]) -> Result<u64, DecodeError> {
    let Some(&[ref low @ .., ninth]) = input.first_chunk::<9>() else {
        return take_bytewise(input);
    };
    let low = u64::from_le_bytes(*low);
    let len = (!low & 0x8080_8080_8080_8080).trailing_zeros() / 8 + 1;
    let high = if len == 9 { u64::from(ninth) } else { 0 };
    if high >= 0x80 {
        return take_bytewise(input);
    }
    let low = low & !u64::MAX.unbounded_shl(8 * len);
    let low = (low & 0x007f_007f_007f_007f) | ((low & 0x7f00_7f00_7f00_7f00) >> 1);
    let low = (low & 0x0000_3fff_0000_3fff) | ((low & 0x3fff_0000_3fff_0000) >> 2);
    let low = (low & 0x0fff_ffff) | ((low & 0x0fff_ffff_0000_0000) >> 4);
    *input = &input[len as usize..];
    Ok(low | (high << 56))
}

fn take_bytewise(input: &mut &[u8]) -> Result<u64, DecodeError> {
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
