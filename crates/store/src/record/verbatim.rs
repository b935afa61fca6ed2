//! The short form of a merged record whose result equals its remote effects.
//!
//! It is a [`Note::Merged`] with another opcode, and nothing after it. Decoding the note does not
//! consume the remote effects, so every reader goes on to find them as the result.

use super::codec::DELETE;
use super::note_codec::{MERGED, take_remote};
use super::{DecodeError, Effect, LogBuffer, Note};
use crate::varint::take_bytes;

pub(super) const OPCODE: u8 = 42;

/// Longer results are compared only as a whole, because decoding an effect validates its elements.
const DECODED_BYTES_MAX: usize = 16 << 10;

/// Decodes the fields of the note, and leaves `input` at the remote effects.
#[inline]
pub(super) fn decode<'a>(form: u8, input: &mut &'a [u8]) -> Result<Note<'a>, DecodeError> {
    let (dot, others) = take_remote(form, input)?;
    let clock = take_bytes(input)?;
    let mut rest = *input;
    let effects = take_bytes(&mut rest)?;
    *input = &input[input.len() - rest.len() - effects.len()..];
    Ok(Note::Merged { dot, others, clock, effects })
}

impl LogBuffer {
    /// Gives the short form to the open record, which has only its [`Note::Merged`].
    #[inline]
    pub(crate) fn mark_verbatim(&mut self) {
        let (len, bytes) = (self.effects_since(0).len(), self.effects());
        let start = bytes.len() - len;
        debug_assert_eq!(bytes[start], MERGED, "only a merged record has a short form");
        bytes[start] = OPCODE;
    }

    /// Gives the open record the short form if it has one.
    pub(crate) fn shorten_merged(&mut self) {
        let record @ [MERGED, ..] = self.effects_since(0) else { return };
        let mut result = record;
        if let Ok(Effect::Note(Note::Merged { effects, .. })) = Effect::decode(&mut result)
            && is_result_of(result, effects)
        {
            let (record_len, result_len) = (record.len(), result.len());
            let bytes = self.effects();
            let end = bytes.len();
            bytes[end - record_len] = OPCODE;
            bytes.truncate(end - result_len);
        }
    }
}

/// Whether `remote` is `result` plus notes that readers of a result ignore.
fn is_result_of(mut result: &[u8], mut remote: &[u8]) -> bool {
    loop {
        if let Some(rest) = remote.strip_prefix(result) {
            (remote, result) = (rest, &[]);
        }
        let before = remote;
        match remote {
            [] => return result.is_empty(),
            [opcode, ..] if *opcode == DELETE || Note::is_annotation(*opcode) => {}
            _ if remote.len() > DECODED_BYTES_MAX => return false,
            _ => {}
        }
        match (Effect::decode(&mut remote), &before[..before.len() - remote.len()]) {
            (Ok(_), [opcode, ..]) if Note::is_annotation(*opcode) => {}
            (Ok(_), effect) if result.starts_with(effect) => result = &result[effect.len()..],
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Dot, Hlc, Lsn, Origin, Shards};

    use super::*;
    use crate::record::Stamp;

    const DOT: Dot = Dot { stamp: Hlc(7), origin: Origin(2) };
    const PUT: &[u8] = b"\x01\0\x01k\x01v";
    const DELETE: &[u8] = b"\x02\0\x01k";

    fn logged(remote: &[&[u8]], result: &[&[u8]]) -> Vec<u8> {
        let mut log = LogBuffer::default();
        log.begin(Stamp { lsn: Lsn(1), hlc: Hlc(9) }, 0);
        Note::Merged { dot: DOT, others: Shards::NONE, clock: b"c", effects: &remote.concat() }
            .encode(log.effects());
        log.effects().extend(result.concat());
        log.shorten_merged();
        log.effects_since(0).to_vec()
    }

    #[test]
    fn the_short_form_keeps_its_version_4_bytes() {
        let bytes = logged(&[PUT], &[PUT]);
        assert_eq!(bytes, b"\x2a\0\x07\x02\x01c\x06\x01\0\x01k\x01v");
        let (mut rest, note) = (
            &bytes[..],
            Note::Merged { dot: DOT, others: Shards::NONE, clock: b"c", effects: PUT },
        );
        assert_eq!((Effect::decode(&mut rest), rest), (Ok(note.into()), PUT));
        assert!((0..bytes.len()).all(|len| Effect::decode(&mut &bytes[..len]).is_err()));
    }

    #[test]
    fn only_an_equal_result_is_left_out() {
        let (events, begins) = (&b"\x25\0\0"[..], &b"\x18\0\0"[..]);
        let is_short = |remote: &[&[u8]], result: &[&[u8]]| logged(remote, result)[0] == OPCODE;
        assert!(is_short(&[PUT, events, DELETE, events], &[PUT, DELETE]));
        assert!(!is_short(&[PUT, DELETE], &[DELETE, PUT]));
        assert!(!is_short(&[PUT, DELETE], &[PUT]));
        assert!(!is_short(&[PUT], &[PUT, DELETE]));
        assert!(!is_short(&[PUT], &[]));
        assert!(!is_short(&[begins], &[]));
    }
}
