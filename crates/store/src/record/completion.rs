//! The note that makes a forwarded write recognizable after its reply was lost (ADR 50).

use super::codec::{DecodeError, Effect, put_bytes, take_bytes};
use super::note::Note;
use crate::varint;

pub(super) const OPCODE: u8 = 33;
/// The first bytes of the note, and its shortest length.
pub(super) const HEADER: [u8; 2] = [OPCODE, 0];
pub(super) const LEN_MIN: usize = HEADER.len() + 8 + 3;

/// States that a command of a forwarding stream has run, in the record of its effects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Completion<'a> {
    /// The stream's id.
    pub stream: u64,
    /// The command's number in the stream. All earlier commands have run too.
    pub number: u64,
    /// The forwarding node had received the replies to all commands before this number.
    pub settled: u64,
    /// Its reply, after those of earlier commands that logged nothing. Read them with
    /// [`take_reply`].
    pub replies: &'a [u8],
}

impl<'a> Completion<'a> {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&HEADER);
        out.extend_from_slice(&self.stream.to_le_bytes());
        varint::put(out, self.number);
        varint::put(out, self.number - self.settled);
        put_bytes(out, self.replies);
    }

    /// Decodes the fields after the opcode and the table.
    pub(super) fn decode(input: &mut &'a [u8]) -> Result<Completion<'a>, DecodeError> {
        let (stream, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
        *input = rest;
        let number = varint::take(input)?;
        let settled = number.checked_sub(varint::take(input)?).ok_or(DecodeError::NotAValue)?;
        let (stream, replies) = (u64::from_le_bytes(*stream), take_bytes(input)?);
        Ok(Completion { stream, number, settled, replies })
    }

    /// Whether encoded effects consist of exactly one completion.
    #[inline]
    pub(crate) fn is_all_of(mut effects: &[u8]) -> bool {
        effects.first() == Some(&OPCODE)
            && Effect::decode(&mut effects).is_ok()
            && effects.is_empty()
    }
}

impl<'a> Effect<'a> {
    /// The completion that this effect is, if it is one.
    #[inline]
    #[must_use]
    pub fn completion(&self) -> Option<Completion<'a>> {
        if let Effect::Note(Note::Completed(completion)) = self { Some(*completion) } else { None }
    }
}

/// Starts an entry of [`Completion::replies`]. The caller appends the `len` bytes of the reply.
pub fn put_reply_header(out: &mut Vec<u8>, number: u64, len: usize) {
    varint::put(out, number);
    varint::put(out, len as u64);
}

/// Takes the first entry of [`Completion::replies`]: a command's number and its reply.
///
/// # Errors
/// The entry is incomplete.
pub fn take_reply<'a>(replies: &mut &'a [u8]) -> Result<(u64, &'a [u8]), DecodeError> {
    Ok((varint::take(replies)?, take_bytes(replies)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completion_has_the_documented_bytes() {
        let mut replies = Vec::new();
        put_reply_header(&mut replies, 300, 4);
        replies.extend_from_slice(b":7\r\n");
        let completion =
            Completion { stream: 0x0102, number: 300, settled: 298, replies: &replies };
        let mut bytes = Vec::new();
        completion.encode(&mut bytes);
        assert_eq!(bytes, b"\x21\0\x02\x01\0\0\0\0\0\0\xac\x02\x02\x07\xac\x02\x04:7\r\n");
        let decoded = Effect::decode(&mut &bytes[..]).expect("the encoding is valid");
        assert_eq!(decoded.completion(), Some(completion));
        assert_eq!(take_reply(&mut &replies[..]), Ok((300, &b":7\r\n"[..])));
        assert!(Completion::is_all_of(&bytes));
        assert!((0..bytes.len()).all(|len| !Completion::is_all_of(&bytes[..len])));
    }
}
