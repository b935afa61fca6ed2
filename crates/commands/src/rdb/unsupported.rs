//! Skips values that Trefoil cannot store, and describes them for the operator.

use crate::rdb_format::input::Input;

/// A module id packs nine of these characters above a 10-bit version.
const NAME_CHARACTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Skips a module id and the tagged fields after it: 1 and 2 are integers, 3 and 4 floats, 5 a string.
pub(super) fn module(input: &mut Input<'_>) -> Option<String> {
    let id = input.count()?;
    loop {
        match input.count()? {
            0 => break,
            1 | 2 => input.skip_counts(1)?,
            3 => _ = input.take(4)?,
            4 => _ = input.take(8)?,
            5 => _ = input.string()?,
            _ => return None,
        }
    }
    let name: String =
        (0..9).map(|at| char::from(NAME_CHARACTERS[id >> (58 - 6 * at) & 63])).collect();
    Some(format!("module data ({name})"))
}

/// Skips a count, an optional cursor, and for each element an index, a tag and a string or number.
pub(super) fn array(input: &mut Input<'_>) -> Option<String> {
    let (elements, has_cursor) = (input.count()?, input.count()? != 0);
    input.skip_counts(has_cursor.into())?;
    for _ in 0..elements {
        input.skip_counts(1)?;
        match input.count()? {
            0 | 3 => _ = input.string()?,
            1 | 2 => _ = input.take(8)?,
            _ => return None,
        }
    }
    Some("an array".into())
}
