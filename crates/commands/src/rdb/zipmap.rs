//! Decodes zipmaps, the encoding of small hashes before Redis 2.6. Old backups may contain them.
//!
//! ```text
//! u8 field count, fields, 0xff
//! field: length, name, length, u8 count of unused bytes, value, the unused bytes
//! ```

use crate::rdb_format::input::Input;
use crate::words::Words;

const END: u8 = 0xff;
/// Marks a length that is stored in the next four bytes.
const LONG: u8 = 0xfe;

/// Returns the alternating names and values of a zipmap, or `None` if it is malformed.
pub(super) fn read(packed: &[u8]) -> Option<Words> {
    let mut input = Input::new(packed);
    input.byte()?;
    let mut words = Words::default();
    loop {
        match input.byte()? {
            END => return input.is_empty().then_some(words),
            head => {
                let len = len(head, &mut input)?;
                words.push(input.take(len)?);
            }
        }
        let head = input.byte()?;
        let len = len(head, &mut input)?;
        let unused = input.byte()?;
        words.push(input.take(len)?);
        input.take(unused.into())?;
    }
}

fn len(head: u8, input: &mut Input<'_>) -> Option<usize> {
    match head {
        END => None,
        LONG => Some(u32::from_le_bytes(input.array()?) as usize),
        len => Some(len.into()),
    }
}
