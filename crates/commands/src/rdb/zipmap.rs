//! Zipmaps: what Redis kept small hashes in before version 2.6. Backups outlive servers.
//!
//! ```text
//! u8 fields, then for each: length, name, length, u8 of unused bytes, value, the unused bytes; 0xff
//! ```

use crate::rdb_format::input::Input;
use crate::words::Words;

const END: u8 = 0xff;
/// Begins a length of four more bytes.
const LONG: u8 = 0xfe;

/// Its names and values by turns. None: it is no zipmap.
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
