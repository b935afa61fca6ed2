//! A module's data: an id for its type and version, and tagged fields.

use super::input::Input;

/// The tag after the last field.
pub(crate) const END: usize = 0;
pub(crate) const STRING: usize = 5;

/// An id packs nine of these characters above a 10-bit version.
const NAME_CHARACTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

pub(crate) fn id(name: &str, version: usize) -> usize {
    let digits = name.bytes().filter_map(|byte| NAME_CHARACTERS.iter().position(|it| *it == byte));
    digits.fold(0, |id, digit| id << 6 | digit) << 10 | version
}

pub(crate) fn name_of(id: usize) -> String {
    (0..9).map(|at| char::from(NAME_CHARACTERS[id >> (58 - 6 * at) & 63])).collect()
}

/// Skips the remaining fields. Tags 1 and 2 are integers, and 3 and 4 are floats.
pub(crate) fn skip_fields(input: &mut Input<'_>) -> Option<()> {
    loop {
        match input.count()? {
            END => return Some(()),
            1 | 2 => input.skip_counts(1)?,
            3 => _ = input.take(4)?,
            4 => _ = input.take(8)?,
            STRING => input.skip_string()?,
            _ => return None,
        }
    }
}
