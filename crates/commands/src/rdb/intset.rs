//! Decodes intsets: sets of integers that all have the same width.
//!
//! ```text
//! u32 width, u32 members, members
//! ```

use crate::rdb_format::input::Input;
use crate::words::Words;

/// Returns the members of an intset, or `None` if it is malformed.
pub(super) fn read(packed: &[u8]) -> Option<Words> {
    let mut input = Input::new(packed);
    let width = match u32::from_le_bytes(input.array()?) {
        width @ (2 | 4 | 8) => width as usize,
        _ => return None,
    };
    let count = u32::from_le_bytes(input.array()?) as usize;
    if count.checked_mul(width)? != input.len() {
        return None;
    }
    let mut members = Words::default();
    while !input.is_empty() {
        members.push_integer(input.integer(width)?);
    }
    Some(members)
}
