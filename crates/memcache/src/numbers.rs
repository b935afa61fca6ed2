//! Decimal numbers as memcached reads and writes them.

/// Parses digits with an optional plus sign.
#[inline]
pub(crate) fn unsigned(word: &[u8]) -> Option<u64> {
    let digits = word.strip_prefix(b"+").unwrap_or(word);
    if digits.is_empty() {
        return None;
    }
    digits.iter().try_fold(0u64, |number, byte| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        number.checked_mul(10)?.checked_add(digit)
    })
}

/// Parses digits with an optional sign.
#[inline]
pub(crate) fn signed(word: &[u8]) -> Option<i64> {
    match word {
        [b'-', b'+', ..] => None,
        [b'-', digits @ ..] => 0i64.checked_sub_unsigned(unsigned(digits)?),
        _ => i64::try_from(unsigned(word)?).ok(),
    }
}

/// Parses the value of an item for `incr` and `decr`. Only its first word counts.
#[must_use]
pub fn parse_counter(value: &[u8]) -> Option<u64> {
    unsigned(value.trim_ascii_start().split(u8::is_ascii_whitespace).next()?)
}

/// Appends a number. Most lengths and flags have one or two digits.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, number: u64) {
    match number {
        0..10 => out.push(b'0' + number as u8),
        10..100 => out.extend_from_slice(&[b'0' + number as u8 / 10, b'0' + number as u8 % 10]),
        _ => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
    }
}

/// Appends a byte, a number and a line ending, with one capacity check for a short number.
#[inline(always)]
pub(crate) fn put_line(out: &mut Vec<u8>, first: u8, number: u64) {
    let (tens, ones) = (b'0' + number as u8 / 10, b'0' + number as u8 % 10);
    match number {
        0..10 => out.extend_from_slice(&[first, ones, b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[first, tens, ones, b'\r', b'\n']),
        _ => {
            out.push(first);
            put(out, number);
            out.extend_from_slice(b"\r\n");
        }
    }
}
