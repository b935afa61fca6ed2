//! Finds the boundaries of values in canonical text, which is valid and has no whitespace.

/// The position after the string whose opening quote is at `start`.
#[inline]
pub(crate) fn string_end(text: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    loop {
        at += quote_or_backslash(&text[at..]).expect("a string is closed");
        if text[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
}

#[inline]
fn quote_or_backslash(text: &[u8]) -> Option<usize> {
    const ONES: u128 = u128::MAX / 0xff;
    // Most strings end before a vector search would have paid for its set-up, so the first bytes
    // are compared as one integer. The lowest set bit of a result marks the first equal byte.
    let near = text.first_chunk().map_or(0, |bytes| {
        let differences = b"\"\\".map(|it| u128::from_le_bytes(*bytes) ^ (ONES * u128::from(it)));
        let [quotes, backslashes] = differences.map(|it| it.wrapping_sub(ONES) & !it & (ONES << 7));
        quotes | backslashes
    });
    if near == 0 {
        memchr::memchr2(b'"', b'\\', text)
    } else {
        Some(near.trailing_zeros() as usize / 8)
    }
}

/// The position after the value at `start`.
pub(crate) fn value_end(text: &[u8], start: usize) -> usize {
    let (mut at, mut depth) = (start, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => {
                at = string_end(text, at);
                continue;
            }
            b',' | b']' | b'}' if depth == 0 => break,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    at
}

/// The members (name and value) or items of a container, as ranges of its text.
pub(crate) fn children(text: &[u8]) -> impl Iterator<Item = std::ops::Range<usize>> {
    let mut start = 1;
    std::iter::from_fn(move || {
        (start + 1 < text.len()).then(|| {
            let child = start..value_end(text, start);
            start = child.end + 1;
            child
        })
    })
}
