//! The variable-length numbers and byte strings of lib0, in which Yjs encodes updates and messages.

use crate::Error;

pub(crate) const TRUNCATED: Error = Error::Malformed("it ends too early");
pub(crate) const TOO_LARGE: Error = Error::Malformed("a number is too large");

/// Takes an integer that JavaScript represents exactly.
#[inline]
pub fn take_number(input: &mut &[u8]) -> Result<u64, Error> {
    let mut number = 0;
    for shift in (0..56).step_by(7) {
        let byte = *input.split_off_first().ok_or(TRUNCATED)?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return if number < 1 << 53 { Ok(number) } else { Err(TOO_LARGE) };
        }
    }
    Err(TOO_LARGE)
}

/// Takes a length and that many bytes.
pub fn take_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Error> {
    let len = usize::try_from(take_number(input)?).map_err(|_| TRUNCATED)?;
    input.split_off(..len).ok_or(TRUNCATED)
}

/// Appends an integer.
pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends a length and the bytes.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}
