//! Decodes ziplists, the encoding of small collections before Redis 7.
//!
//! ```text
//! u32 bytes, u32 offset of the last element, u16 elements, elements, 0xff
//! ```
//! Each element starts with the length of the previous one, for reverse traversal. The decoder
//! skips it.

use crate::rdb_format::input::Input;
use crate::words::Words;

const END: u8 = 0xff;
/// Marks a length that is stored in the next four bytes.
const LONG: u8 = 0xfe;

/// Appends the elements of a ziplist to `out`. Returns `None` if it is malformed.
pub(super) fn read(packed: &[u8], out: &mut Words) -> Option<()> {
    let mut input = Input::new(packed);
    if u32::from_le_bytes(input.array()?) as usize != packed.len() {
        return None;
    }
    input.array::<6>()?;
    loop {
        match input.byte()? {
            END => return input.is_empty().then_some(()),
            LONG => drop(input.array::<4>()?),
            _ => {}
        }
        element(&mut input, out)?;
    }
}

fn element(input: &mut Input<'_>, out: &mut Words) -> Option<()> {
    let head = input.byte()?;
    let low = usize::from(head & 0x3f);
    let width = match head {
        0x00..=0x3f => return out_string(input, low, out),
        0x40..=0x7f => {
            let len = low << 8 | usize::from(input.byte()?);
            return out_string(input, len, out);
        }
        0x80 => {
            let len = u32::from_be_bytes(input.array()?) as usize;
            return out_string(input, len, out);
        }
        0xc0 => 2,
        0xd0 => 4,
        0xe0 => 8,
        0xf0 => 3,
        0xfe => 1,
        0xf1..=0xfd => {
            out.push_integer(i64::from(head - 0xf1));
            return Some(());
        }
        _ => return None,
    };
    out.push_integer(input.integer(width)?);
    Some(())
}

fn out_string(input: &mut Input<'_>, len: usize, out: &mut Words) -> Option<()> {
    out.push(input.take(len)?);
    Some(())
}
