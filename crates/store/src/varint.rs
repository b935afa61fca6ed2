//! LEB128 integers and length-prefixed byte strings, as the log writes them.

use crate::decode_error::DecodeError;

/// The continuation bits of eight bytes.
const CONTINUED: u64 = 0x8080_8080_8080_8080;

#[inline]
pub(crate) fn put(out: &mut Vec<u8>, value: u64) {
    if value < 0x80 { out.push(value as u8) } else { put_long(out, value) }
}

/// Spreads the bits over the bytes without a loop, because every timestamp takes nine of them.
fn put_long(out: &mut Vec<u8>, value: u64) {
    if value < 1 << 14 {
        return out.extend_from_slice(&[value as u8 | 0x80, (value >> 7) as u8]);
    }
    let low = (value & 0x0fff_ffff) | ((value << 4) & 0x0fff_ffff_0000_0000);
    let low = (low & 0x0000_3fff_0000_3fff) | ((low << 2) & 0x3fff_0000_3fff_0000);
    let low = (low & 0x007f_007f_007f_007f) | ((low << 1) & 0x7f00_7f00_7f00_7f00);
    if value >> 56 != 0 {
        out.extend_from_slice(&(low | CONTINUED).to_le_bytes());
        return put(out, value >> 56);
    }
    // A fixed-length copy is inlined instead of calling `memcpy`.
    let unused = low.leading_zeros() as usize / 8;
    out.extend_from_slice(&(low | CONTINUED >> (8 * unused + 8)).to_le_bytes());
    out.truncate(out.len() - unused);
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
    if let [first, second @ ..0x80, ref rest @ ..] = **input {
        *input = rest;
        return Ok(u64::from(first & 0x7f) | u64::from(second) << 7);
    }
    let Some(&[ref low @ .., ninth]) = input.first_chunk::<9>() else {
        return take_bytewise(input);
    };
    let low = u64::from_le_bytes(*low);
    let len = (!low & CONTINUED).trailing_zeros() / 8 + 1;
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

#[inline(never)]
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

/// Appends a byte string, after its length.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Decodes [`put_bytes`].
///
/// # Errors
/// The input is too short.
#[inline(always)]
pub fn take_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let len = take(input)?;
    let len = usize::try_from(len).map_err(|_| DecodeError::Truncated)?;
    let (bytes, rest) = input.split_at_checked(len).ok_or(DecodeError::Truncated)?;
    *input = rest;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_is_encoded_minimally_and_read_with_or_without_lookahead() {
        for value in
            (0..64).flat_map(|bit| [1 << bit, u64::MAX >> bit, 0x9e37_79b9_7f4a_7c15 >> bit])
        {
            let mut bytes = Vec::new();
            put(&mut bytes, value);
            assert_eq!(bytes.len() as u32, value.ilog2() / 7 + 1);
            assert_eq!(take_bytewise(&mut &bytes[..]), Ok(value));
            for after in [&[][..], &[0xff; 9]] {
                let mut input = &[&bytes, after].concat()[..];
                assert_eq!((take(&mut input), input), (Ok(value), after));
            }
        }
    }
}
