//! Steps over the common effects, for a reader that only passes a record on.

use super::codec::{EDIT, EDIT_NEW, Effect, PUT_STRING, PUT_STRING_NEW, take_bytes};
use super::note_codec::{DEADLINE, DETAIL, TERM, take_dot};
use crate::varint;

impl<'a> Effect<'a> {
    /// Advances `input` past its first effect without validating that, and returns the effect's
    /// key. Returns `None`, and leaves `input` alone, if the effect needs [`Effect::decode`].
    #[inline]
    pub fn skip_keyed(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        let (&[opcode, _table], mut rest) = input.split_first_chunk()?;
        // The number of byte strings that follow the key.
        let strings = match opcode {
            PUT_STRING | PUT_STRING_NEW => 1,
            EDIT | EDIT_NEW => rest.split_off_first().map(|_kind| 1)?,
            DETAIL => rest.split_off_first().map(|_scope| 2)?,
            TERM => take_dot(&mut rest).map(|_term| 0).ok()?,
            DEADLINE => varint::take(&mut rest).map(|_deadline| 0).ok()?,
            _ => return None,
        };
        let key = take_bytes(&mut rest).ok()?;
        for _ in 0..strings {
            take_bytes(&mut rest).ok()?;
        }
        if cfg!(debug_assertions)
            && let mut decoded = *input
            && let Ok(effect) = Effect::decode(&mut decoded)
        {
            assert_eq!((effect.key().map(|it| it.1), decoded), (Some(key), rest), "{effect:?}");
        }
        *input = rest;
        Some(key)
    }
}
