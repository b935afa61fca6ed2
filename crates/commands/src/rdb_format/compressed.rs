//! LZF decompression. The input is a sequence of literal runs and back references.

use super::input::Input;

/// The maximum length of a literal run. A control byte of this value or more starts a back
/// reference.
const RUN_LEN_MAX: u8 = 32;

/// Decompresses a string of `len` bytes. Returns `None` if it is malformed or has another length.
pub(crate) fn unpack(packed: &[u8], len: usize) -> Option<Vec<u8>> {
    let (mut input, mut out) = (Input::new(packed), Vec::with_capacity(len.min(1_024)));
    while !input.is_empty() {
        let control = input.byte()?;
        if control < RUN_LEN_MAX {
            out.extend_from_slice(input.take(usize::from(control) + 1)?);
        } else {
            let count = match control >> 5 {
                7 => usize::from(input.byte()?) + 7,
                count => usize::from(count),
            };
            let distance = usize::from(control & 0x1f) << 8 | usize::from(input.byte()?);
            let from = out.len().checked_sub(distance + 1)?;
            repeat(&mut out, from, count + 2);
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}

/// Appends `count` bytes copied from offset `from`. The source may overlap the appended bytes.
fn repeat(out: &mut Vec<u8>, from: usize, count: usize) {
    let end = out.len() + count;
    while out.len() < end {
        let whole = out.len() - from;
        out.extend_from_within(from..from + whole.min(end - out.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn back_references_may_overlap_their_output() {
        assert_eq!(unpack(b"\x01ab\x60\x01\x00c", 8).as_deref(), Some(&b"abababac"[..]));
        assert_eq!(unpack(b"\x00a\xe0\x03\x00", 13).as_deref(), Some(&[b'a'; 13][..]));
    }

    #[test]
    fn truncated_input_or_a_wrong_length_is_refused() {
        let packed = b"\x01ab\x60\x01\x00c";
        for (packed, len) in [
            (&packed[..], 7),
            (&packed[..], 9),
            (&packed[..4], 8),
            (&packed[..1], 0),
            (b"\x00a\x20\x01", 4),
            (b"", 4 << 30),
        ] {
            assert_eq!(unpack(packed, len), None, "{packed:?} {len}");
        }
    }
}
