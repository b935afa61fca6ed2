//! Steps over the common effects, for a reader that only passes a record on.

use std::sync::LazyLock;

use memchr::memmem::Finder;
use trefoil_clock::{Dot, Shards};

use super::codec::{
    DELETE, EDIT, EDIT_NEW, Effect, FLAG_DEADLINE, PUT_STRING, PUT_STRING_FLAGGED, PUT_STRING_NEW,
    SET_DEADLINE, take_bytes,
};
use super::note_codec::{
    DEADLINE, DERIVED, DETAIL, KEPT, MERGED, ORDERED, TERM, take_dot, take_remote,
};
use super::{completion, verbatim};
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
            TERM | DERIVED => take_dot(&mut rest).map(|_dot| 0).ok()?,
            PUT_STRING_FLAGGED => match rest.split_off_first()? & FLAG_DEADLINE {
                0 => 1,
                _ => varint::take(&mut rest).map(|_deadline| 1).ok()?,
            },
            DELETE | ORDERED => 0,
            DEADLINE | SET_DEADLINE => varint::take(&mut rest).map(|_deadline| 0).ok()?,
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
            assert_eq!(effect.key().map(|it| it.1), Some(key), "{effect:?}");
            // Comparing the remaining bytes would make a walk through a record quadratic.
            assert_eq!(decoded.len(), rest.len(), "{effect:?}");
        }
        *input = rest;
        Some(key)
    }

    /// The dot and the other shards of the remote record that these effects merge or keep.
    #[inline]
    #[must_use]
    pub fn remote_dot(effects: &[u8]) -> Option<(Dot, Shards)> {
        let [MERGED | KEPT | verbatim::OPCODE, form, fields @ ..] = effects else { return None };
        take_remote(*form, &mut &fields[..]).ok()
    }

    /// Whether one of these effects may be a completion. A search for its first two bytes is much
    /// faster than stepping over each effect.
    #[must_use]
    pub fn may_have_completion(effects: &[u8]) -> bool {
        static HEADER: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(&completion::HEADER));
        effects.len() >= completion::LEN_MIN && HEADER.find(effects).is_some()
    }
}
