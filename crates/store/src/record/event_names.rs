//! The names of a command's keyspace events, which other replicas cannot derive from its effects.

use super::codec::{DecodeError, Effect, put_bytes, take_byte, take_bytes};
use super::note::Note;
use crate::varint;

pub(super) const OPCODE: u8 = 37;

const HAS_CHANGE: u8 = 1;
const HAS_REMOVAL: u8 = 2;
const REMOVAL_IS_CHANGE: u8 = 4;
const HAS_AUTHOR: u8 = 8;

/// Ends the effects of one command, and names their events. An empty name selects the default.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EventNames<'a> {
    /// The event for a created or changed value.
    pub change: &'a str,
    /// The event for removed elements.
    pub removal: &'a str,
    /// The client that gets no invalidation for these effects, or 0.
    pub author: u64,
}

impl<'a> EventNames<'a> {
    /// Ends a record that removes expired hash fields, in every mode. No command has these names.
    pub(crate) const FIELD_EXPIRY: EventNames<'static> =
        EventNames { change: "hexpired", removal: "", author: 0 };

    /// Whether a record with these effects removes hash fields because they have expired.
    #[must_use]
    pub fn is_field_expiry(mut effects: &[u8]) -> bool {
        // The suffix spares other records the decoding.
        effects.ends_with(EventNames::FIELD_EXPIRY.change.as_bytes())
            && std::iter::from_fn(|| Effect::decode(&mut effects).ok())
                .any(|it| matches!(it, Effect::Note(Note::Events(EventNames::FIELD_EXPIRY))))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let change = if self.change.is_empty() { 0 } else { HAS_CHANGE };
        let removal = match self.removal {
            "" => 0,
            name if name == self.change => REMOVAL_IS_CHANGE,
            _ => HAS_REMOVAL,
        };
        let author = if self.author == 0 { 0 } else { HAS_AUTHOR };
        out.extend_from_slice(&[OPCODE, 0, change | removal | author]);
        if author == HAS_AUTHOR {
            varint::put(out, self.author);
        }
        if change == HAS_CHANGE {
            put_bytes(out, self.change.as_bytes());
        }
        if removal == HAS_REMOVAL {
            put_bytes(out, self.removal.as_bytes());
        }
    }

    pub(super) fn decode(input: &mut &'a [u8]) -> Result<EventNames<'a>, DecodeError> {
        let flags = take_byte(input)?;
        let author = if flags & HAS_AUTHOR == 0 { 0 } else { varint::take(input)? };
        let mut take = |flag: u8| match flags & flag {
            0 => Ok(""),
            _ => str::from_utf8(take_bytes(input)?).map_err(|_| DecodeError::NotAValue),
        };
        let (change, removal) = (take(HAS_CHANGE)?, take(HAS_REMOVAL)?);
        let removal = if flags & REMOVAL_IS_CHANGE == 0 { removal } else { change };
        Ok(EventNames { change, removal, author })
    }
}

impl Effect<'_> {
    /// Whether the effect only describes the command before it: its reply or its event names.
    #[must_use]
    pub fn describes_command(&self) -> bool {
        matches!(
            self,
            Effect::Note(Note::Completed(_) | Note::Events(_) | Note::Provisional { .. })
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_note_marks_a_field_expiry() {
        let encode = |note: Note<'_>| {
            let mut bytes = Vec::new();
            note.encode(&mut bytes);
            bytes
        };
        let marker = encode(Note::Events(EventNames::FIELD_EXPIRY));
        assert_eq!(marker, b"\x25\x00\x01\x08hexpired");
        assert!(EventNames::is_field_expiry(&marker));
        let of_command =
            Note::Events(EventNames { change: "hexpire", removal: "hexpired", author: 0 });
        for other in [of_command, Note::Unchanged { table: 0, key: &marker }] {
            assert!(!EventNames::is_field_expiry(&encode(other)));
        }
    }

    #[test]
    fn event_names_keep_their_version_4_bytes() {
        let cases: [(&str, &str, &[u8]); 5] = [
            ("", "", b"\x25\0\0"),
            ("copy_", "", b"\x25\0\x01\x05copy_"),
            ("", "xtrim", b"\x25\0\x02\x05xtrim"),
            ("hset", "hdel", b"\x25\0\x03\x04hset\x04hdel"),
            ("lpop", "lpop", b"\x25\0\x05\x04lpop"),
        ];
        for (change, removal, expected) in cases {
            let (note, mut bytes) =
                (Note::Events(EventNames { change, removal, author: 0 }), Vec::new());
            note.encode(&mut bytes);
            assert_eq!(bytes, expected);
            assert_eq!(Effect::decode(&mut &bytes[..]), Ok(note.into()));
        }
        assert!(Effect::decode(&mut &b"\x25\0\x01\x01\xff"[..]).is_err(), "a name is text");
        let authored = Note::Events(EventNames { change: "c", removal: "", author: 300 });
        let (mut bytes, golden) = (Vec::new(), b"\x25\0\x09\xac\x02\x01c");
        authored.encode(&mut bytes);
        assert_eq!(bytes, golden);
        assert_eq!(Effect::decode(&mut &golden[..]), Ok(authored.into()));
        let unchanged = Note::Unchanged { table: 3, key: b"k" };
        assert_eq!(Effect::decode(&mut &b"\x26\x03\x01k"[..]), Ok(unchanged.into()));
    }
}
