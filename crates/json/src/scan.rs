//! Finds the boundaries of values in canonical text, which is valid and has no whitespace.

/// The position after the string whose opening quote is at `start`.
pub(crate) fn string_end(text: &[u8], start: usize) -> usize {
    /// Most strings end before a vector search would have paid for its set-up.
    const SHORT: usize = 16;
    let mut at = start + 1;
    loop {
        let (near, far) = text[at..].split_at(SHORT.min(text.len() - at));
        let found = near.iter().position(|byte| matches!(byte, b'"' | b'\\'));
        let found = found.or_else(|| Some(SHORT + memchr::memchr2(b'"', b'\\', far)?));
        at += found.expect("a string is closed");
        if text[at] == b'"' {
            return at + 1;
        }
        at += 2;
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
