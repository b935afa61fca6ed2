//! Effects and their encoding, which only this module knows. See docs/formats/record.md.
//!
//! An effect is a deterministic, self-contained change to one key or a whole table: deadlines are
//! absolute, results are included, and no effect reads another key. A release may add opcodes, but
//! never changes the meaning of one.

use trefoil_clock::Origin;

use super::edits::Edits;
use super::note::Note;
use super::note_codec::MERGED;
use crate::collection::Content;
pub use crate::decode_error::DecodeError;
use crate::hyperloglog::{Encoding, Updates};
use crate::varint;
pub use crate::varint::{put_bytes, take_bytes};
use crate::{Item, Kind, Marks};

/// One of the sixteen tables of a keyspace. `SWAPDB` changes which table a database number refers
/// to; the tables themselves do not move.
pub type Table = u8;

/// Why a key was deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A command deleted it.
    Command,
    /// The key expired.
    Expired,
    /// The key was evicted to free memory.
    Evicted,
}

impl Cause {
    fn opcode(self) -> u8 {
        match self {
            Cause::Command => DELETE,
            Cause::Expired => DELETE_EXPIRED,
            Cause::Evicted => DELETE_EVICTED,
        }
    }
}

/// Which part of a key the next effect writes, or why it deletes the key, if the effect alone does
/// not say.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// The effect replaces the whole key.
    Key,
    /// The effect writes only this place.
    Place,
    /// The effect increments this place.
    Sum,
    /// The effect also clears this place.
    Nothing,
    /// The next effect deletes the key only because its deadline, or its last field's, has passed.
    Expiry,
    /// The next effect deletes the key because its last element was removed, and the key had
    /// recently expired on the writer.
    Emptied,
    /// The next effect creates or deletes the key, but writes only the places that it names.
    Partial,
}

impl Scope {
    pub(super) const ALL: [Scope; 7] = [
        Scope::Key,
        Scope::Place,
        Scope::Sum,
        Scope::Nothing,
        Scope::Expiry,
        Scope::Emptied,
        Scope::Partial,
    ];
}

/// A deterministic change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect<'a> {
    /// Replaces the key's value with a string.
    PutString {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The whole value.
        value: &'a [u8],
        /// Unix milliseconds.
        deadline: Option<u64>,
        /// Whether OBJECT ENCODING reports `raw` regardless of the length.
        raw: bool,
        /// The key did not exist before.
        creates: bool,
        /// Its memcached attributes.
        item: Option<Item>,
    },
    /// Replaces the key's value with a collection.
    PutCollection {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The collection's type and elements.
        content: Content<'a>,
        /// Unix milliseconds.
        deadline: Option<u64>,
        /// Flags from the value's history that determine its OBJECT ENCODING.
        marks: Marks,
    },
    /// Adds elements to a collection. Snapshots and slot migrations split a large one into parts.
    Extend {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// More elements.
        content: Content<'a>,
    },
    /// Edits a collection, which is not empty afterwards.
    Edit {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The edits, in order.
        edits: Edits<'a>,
        /// The key did not exist before, so the edits create the collection.
        creates: bool,
    },
    /// Deletes the key.
    Delete {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// Why the key is deleted.
        cause: Cause,
    },
    /// Sets or removes the key's deadline.
    SetDeadline {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// Unix milliseconds.
        deadline: Option<u64>,
    },
    /// Appends to a string.
    Append {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The appended bytes.
        suffix: &'a [u8],
        /// The string's new memcached attributes.
        item: Option<Item>,
    },
    /// Overwrites a string with `bytes` from `offset` on, padding a shorter one with zero bytes.
    SetRange {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The offset in bytes from the start of the string.
        offset: u64,
        /// The bytes to write.
        bytes: &'a [u8],
    },
    /// Raises registers of the HyperLogLog in a string.
    RaiseRegisters {
        /// The key's table.
        table: Table,
        /// The key.
        key: &'a [u8],
        /// The registers and their new ranks.
        updates: Updates<'a>,
        /// The encoding afterwards, so that replay does not depend on the configuration.
        encoding: Encoding,
    },
    /// Deletes all keys of a table.
    Flush {
        /// The table to empty.
        table: Table,
    },
    /// Swaps the tables of two databases.
    Swap {
        /// The number of the first database.
        a: u8,
        /// The number of the second database.
        b: u8,
    },
    /// Metadata, mostly for replication between regions. It does not change any value.
    Note(Note<'a>),
}

pub(super) const PUT_STRING: u8 = 1;
pub(super) const DELETE: u8 = 2;
const DELETE_EXPIRED: u8 = 3;
const DELETE_EVICTED: u8 = 4;
pub(super) const SET_DEADLINE: u8 = 5;
const CLEAR_DEADLINE: u8 = 6;
const APPEND: u8 = 7;
const SET_RANGE: u8 = 8;
const FLUSH: u8 = 9;
const SWAP: u8 = 10;
pub(super) const PUT_STRING_FLAGGED: u8 = 11;
const PUT_COLLECTION: u8 = 12;
const EXTEND: u8 = 13;
pub(super) const EDIT: u8 = 14;
pub(super) const EDIT_NEW: u8 = 15;
pub(super) const PUT_STRING_NEW: u8 = 16;
const APPEND_ITEM: u8 = 41;
const RAISE_SPARSE: u8 = 48;
const RAISE_DENSE: u8 = 49;
const PUT_ITEM: u8 = 56;

pub(super) const FLAG_DEADLINE: u8 = 1;
const FLAG_RAW: u8 = 2;
const FLAG_NEW: u8 = 4;

/// No string is this long, so a greater offset indicates corruption.
const OFFSET_MAX: u64 = 1 << 40;

/// How many tables, and databases, a keyspace has.
pub const TABLES: u8 = 16;

impl<'a> Effect<'a> {
    /// The table and key that the effect concerns, or `None` if it does not concern a single key.
    #[inline]
    #[must_use]
    pub fn key(&self) -> Option<(Table, &'a [u8])> {
        match *self {
            Effect::PutString { table, key, .. }
            | Effect::PutCollection { table, key, .. }
            | Effect::Extend { table, key, .. }
            | Effect::Edit { table, key, .. }
            | Effect::Delete { table, key, .. }
            | Effect::SetDeadline { table, key, .. }
            | Effect::Append { table, key, .. }
            | Effect::RaiseRegisters { table, key, .. }
            | Effect::SetRange { table, key, .. } => Some((table, key)),
            Effect::Note(note) => note.key(),
            Effect::Flush { .. } | Effect::Swap { .. } => None,
        }
    }

    /// Whether the effect states that its key did not exist before.
    pub(crate) fn creates(&self) -> bool {
        matches!(self, Effect::PutString { creates: true, .. } | Effect::Edit { creates: true, .. })
    }

    /// Appends the encoding of this effect.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Effect::PutString { table, key, value, deadline, raw, creates, item } => {
                if deadline.is_none() && item.is_none() && !raw {
                    let opcode = if creates { PUT_STRING_NEW } else { PUT_STRING };
                    out.extend_from_slice(&[opcode, table]);
                } else {
                    let flags = if raw { FLAG_RAW } else { 0 } | if creates { FLAG_NEW } else { 0 };
                    encode_string_head(table, flags, deadline, item, out);
                }
                put_bytes(out, key);
                put_bytes(out, value);
            }
            Effect::PutCollection { table, key, content, deadline, marks } => {
                let flags = marks.bits() | if deadline.is_some() { FLAG_DEADLINE } else { 0 };
                out.extend_from_slice(&[PUT_COLLECTION, table, content.kind().number(), flags]);
                if let Some(deadline) = deadline {
                    varint::put(out, deadline);
                }
                put_bytes(out, key);
                put_bytes(out, content.elements());
            }
            Effect::Extend { table, key, content } => {
                out.extend_from_slice(&[EXTEND, table, content.kind().number()]);
                put_bytes(out, key);
                put_bytes(out, content.elements());
            }
            Effect::Edit { table, key, edits, creates } => {
                let opcode = if creates { EDIT_NEW } else { EDIT };
                out.extend_from_slice(&[opcode, table, edits.kind().number()]);
                put_bytes(out, key);
                put_bytes(out, edits.bytes());
            }
            Effect::Delete { table, key, cause } => {
                out.extend_from_slice(&[cause.opcode(), table]);
                put_bytes(out, key);
            }
            Effect::SetDeadline { table, key, deadline } => {
                let opcode = if deadline.is_some() { SET_DEADLINE } else { CLEAR_DEADLINE };
                out.extend_from_slice(&[opcode, table]);
                if let Some(deadline) = deadline {
                    varint::put(out, deadline);
                }
                put_bytes(out, key);
            }
            Effect::Append { table, key, suffix, item } => {
                encode_append(table, key, suffix, item, out);
            }
            Effect::SetRange { table, key, offset, bytes } => {
                out.extend_from_slice(&[SET_RANGE, table]);
                varint::put(out, offset);
                put_bytes(out, key);
                put_bytes(out, bytes);
            }
            Effect::RaiseRegisters { table, key, updates, encoding } => {
                encode_raise(table, key, updates, encoding, out);
            }
            Effect::Flush { table } => out.extend_from_slice(&[FLUSH, table]),
            Effect::Swap { a, b } => out.extend_from_slice(&[SWAP, a, b]),
            Effect::Note(note) => note.encode(out),
        }
    }

    /// Decodes one effect from the front of `input`, and advances `input` past it.
    #[inline(always)]
    pub fn decode(input: &mut &'a [u8]) -> Result<Effect<'a>, DecodeError> {
        let opcode = take_byte(input)?;
        let table = take_table(input)?;
        Ok(match opcode {
            PUT_STRING | PUT_STRING_NEW => {
                let (key, value) = (take_bytes(input)?, take_bytes(input)?);
                let creates = opcode == PUT_STRING_NEW;
                Effect::PutString {
                    table,
                    key,
                    value,
                    deadline: None,
                    raw: false,
                    creates,
                    item: None,
                }
            }
            MERGED => Effect::Note(Note::decode_merged(table, input)?),
            _ => Effect::decode_rare(opcode, table, input)?,
        })
    }

    /// Decodes the first effect of validated bytes, without checking its edits again.
    pub(crate) fn decode_trusted(mut input: &'a [u8]) -> Result<Effect<'a>, DecodeError> {
        let Some((&[opcode @ (EDIT | EDIT_NEW), table], mut rest)) = input.split_first_chunk()
        else {
            return Effect::decode(&mut input);
        };
        let (kind, key) = (take_kind(&mut rest)?, take_bytes(&mut rest)?);
        let edits = Edits::from_trusted(kind, take_bytes(&mut rest)?);
        Ok(Effect::Edit { table, key, edits, creates: opcode == EDIT_NEW })
    }

    /// Decodes the fields of the less common effects, which are not worth inlining.
    fn decode_rare(
        opcode: u8,
        table: Table,
        input: &mut &'a [u8],
    ) -> Result<Effect<'a>, DecodeError> {
        Ok(match opcode {
            PUT_STRING_FLAGGED | PUT_ITEM => {
                let flags = take_byte(input)?;
                let deadline =
                    if flags & FLAG_DEADLINE != 0 { Some(varint::take(input)?) } else { None };
                let item = (opcode == PUT_ITEM).then(|| take_item(input)).transpose()?;
                let (key, value) = (take_bytes(input)?, take_bytes(input)?);
                let (raw, creates) = (flags & FLAG_RAW != 0, flags & FLAG_NEW != 0);
                Effect::PutString { table, key, value, deadline, raw, creates, item }
            }
            PUT_COLLECTION => {
                let (kind, flags) = (take_kind(input)?, take_byte(input)?);
                let deadline =
                    if flags & FLAG_DEADLINE != 0 { Some(varint::take(input)?) } else { None };
                let (key, content) = (take_bytes(input)?, take_content(kind, input)?);
                let marks = Marks::of_bits(flags);
                Effect::PutCollection { table, key, content, deadline, marks }
            }
            EXTEND => {
                let kind = take_kind(input)?;
                let (key, content) = (take_bytes(input)?, take_content(kind, input)?);
                Effect::Extend { table, key, content }
            }
            EDIT | EDIT_NEW => {
                let kind = take_kind(input)?;
                let (key, edits) = (take_bytes(input)?, take_bytes(input)?);
                let edits = Edits::new(kind, edits)?;
                Effect::Edit { table, key, edits, creates: opcode == EDIT_NEW }
            }
            DELETE => Effect::Delete { table, key: take_bytes(input)?, cause: Cause::Command },
            DELETE_EXPIRED => {
                Effect::Delete { table, key: take_bytes(input)?, cause: Cause::Expired }
            }
            DELETE_EVICTED => {
                Effect::Delete { table, key: take_bytes(input)?, cause: Cause::Evicted }
            }
            SET_DEADLINE => {
                let deadline = Some(varint::take(input)?);
                Effect::SetDeadline { table, key: take_bytes(input)?, deadline }
            }
            CLEAR_DEADLINE => {
                Effect::SetDeadline { table, key: take_bytes(input)?, deadline: None }
            }
            APPEND | APPEND_ITEM => decode_append(table, opcode == APPEND_ITEM, input)?,
            SET_RANGE => {
                let offset = varint::take(input)?;
                let (key, bytes) = (take_bytes(input)?, take_bytes(input)?);
                if offset > OFFSET_MAX {
                    return Err(DecodeError::Overlong);
                }
                Effect::SetRange { table, key, offset, bytes }
            }
            RAISE_SPARSE => decode_raise(table, Encoding::Sparse, input)?,
            RAISE_DENSE => decode_raise(table, Encoding::Dense, input)?,
            FLUSH => Effect::Flush { table },
            SWAP => Effect::Swap { a: table, b: take_table(input)? },
            other => Effect::Note(Note::decode(other, table, input)?),
        })
    }
}

#[inline]
fn encode_string_head(
    table: Table,
    flags: u8,
    deadline: Option<u64>,
    item: Option<Item>,
    out: &mut Vec<u8>,
) {
    let opcode = if item.is_some() { PUT_ITEM } else { PUT_STRING_FLAGGED };
    out.extend_from_slice(&[opcode, table, flags | deadline.map_or(0, |_| FLAG_DEADLINE)]);
    if let Some(deadline) = deadline {
        varint::put(out, deadline);
    }
    put_item(out, item);
}

#[inline]
fn put_item(out: &mut Vec<u8>, item: Option<Item>) {
    if let Some(item) = item {
        put_bytes(out, &item.to_bytes()[..item.encoded_len()]);
    }
}

fn take_item(input: &mut &[u8]) -> Result<Item, DecodeError> {
    Item::of_bytes(take_bytes(input)?).ok_or(DecodeError::Truncated)
}

fn encode_append(table: Table, key: &[u8], suffix: &[u8], item: Option<Item>, out: &mut Vec<u8>) {
    out.extend_from_slice(&[if item.is_some() { APPEND_ITEM } else { APPEND }, table]);
    put_item(out, item);
    put_bytes(out, key);
    put_bytes(out, suffix);
}

fn decode_append<'a>(
    table: Table,
    has_item: bool,
    input: &mut &'a [u8],
) -> Result<Effect<'a>, DecodeError> {
    let item = has_item.then(|| take_item(input)).transpose()?;
    Ok(Effect::Append { table, key: take_bytes(input)?, suffix: take_bytes(input)?, item })
}

fn encode_raise(
    table: Table,
    key: &[u8],
    updates: Updates<'_>,
    encoding: Encoding,
    out: &mut Vec<u8>,
) {
    let opcode = if encoding == Encoding::Dense { RAISE_DENSE } else { RAISE_SPARSE };
    out.extend_from_slice(&[opcode, table]);
    put_bytes(out, key);
    put_bytes(out, updates.0.as_flattened());
}

fn decode_raise<'a>(
    table: Table,
    encoding: Encoding,
    input: &mut &'a [u8],
) -> Result<Effect<'a>, DecodeError> {
    let key = take_bytes(input)?;
    let updates = Updates::decode(take_bytes(input)?).ok_or(DecodeError::NotAValue)?;
    Ok(Effect::RaiseRegisters { table, key, updates, encoding })
}

/// Moves an encoded effect on a key to another table.
pub(crate) fn set_table(effect: &mut [u8], table: Table) {
    effect[1] = table;
}

/// Appends a version, as snapshots put it before the effect that rebuilds an entry.
pub fn encode_version(version: u64, out: &mut Vec<u8>) {
    varint::put(out, version);
}

/// Decodes a version from the front of `input`, and advances `input` past it.
pub fn decode_version(input: &mut &[u8]) -> Result<u64, DecodeError> {
    varint::take(input)
}

pub(crate) fn take_origin(input: &mut &[u8]) -> Result<Origin, DecodeError> {
    u32::try_from(varint::take(input)?).map(Origin).map_err(|_| DecodeError::Overlong)
}

#[inline]
pub(crate) fn take_byte(input: &mut &[u8]) -> Result<u8, DecodeError> {
    let (&byte, rest) = input.split_first().ok_or(DecodeError::Truncated)?;
    *input = rest;
    Ok(byte)
}

#[inline]
fn take_table(input: &mut &[u8]) -> Result<Table, DecodeError> {
    let table = take_byte(input)?;
    if table < TABLES { Ok(table) } else { Err(DecodeError::UnknownTable(u64::from(table))) }
}

fn take_kind(input: &mut &[u8]) -> Result<Kind, DecodeError> {
    Kind::of_number(take_byte(input)?).ok_or(DecodeError::NotAValue)
}

fn take_content<'a>(kind: Kind, input: &mut &'a [u8]) -> Result<Content<'a>, DecodeError> {
    let elements = take_bytes(input)?;
    Content::new(kind, elements).filter(|_| !elements.is_empty()).ok_or(DecodeError::NotAValue)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn round_trip(effect: Effect<'_>) {
        let mut bytes = Vec::new();
        effect.encode(&mut bytes);
        let mut input = &bytes[..];
        assert_eq!(Effect::decode(&mut input), Ok(effect));
        assert!(input.is_empty());
        for len in 0..bytes.len() {
            assert!(Effect::decode(&mut &bytes[..len]).is_err(), "a part is not an effect");
        }
    }

    #[test]
    fn every_effect_survives_a_round_trip() {
        let (key, table) = (&b"key"[..], 3);
        for deadline in [None, Some(0), Some(u64::MAX)] {
            for (raw, creates) in [(false, false), (false, true), (true, false), (true, true)] {
                let value = &[7; 300];
                round_trip(Effect::PutString {
                    table,
                    key,
                    value,
                    deadline,
                    raw,
                    creates,
                    item: None,
                });
            }
            round_trip(Effect::SetDeadline { table, key, deadline });
        }
        for cause in [Cause::Command, Cause::Expired, Cause::Evicted] {
            round_trip(Effect::Delete { table, key, cause });
        }
        let content = Content::new(Kind::Set, &[2, b'm', 0]).expect("a member");
        for (deadline, marks) in [(None, Marks::NONE), (Some(7), Marks::RAW.with(Marks::MIXED))] {
            round_trip(Effect::PutCollection { table, key, content, deadline, marks });
        }
        round_trip(Effect::Extend { table, key, content });
        let edits = Edits::new(Kind::Set, &[5, 1, b'm']).expect("an edit");
        for creates in [false, true] {
            round_trip(Effect::Edit { table, key, edits, creates });
        }
        round_trip(Effect::Append { table, key, suffix: b"", item: None });
        round_trip(Effect::Append { table, key, suffix: b"s", item: Some(Item::with_flags(7)) });
        round_trip(Effect::SetRange { table, key, offset: OFFSET_MAX, bytes: b"x" });
        round_trip(Effect::Flush { table: 15 });
        round_trip(Effect::Swap { a: 0, b: 15 });
    }

    #[test]
    fn the_encoding_of_each_opcode_is_pinned() {
        let mut bytes = Vec::new();
        let (key, table) = (&b"k"[..], 1);
        let value = b"v";
        for (deadline, raw) in [(None, false), (Some(300), true)] {
            Effect::PutString { table, key, value, deadline, raw, creates: false, item: None }
                .encode(&mut bytes);
        }
        Effect::Delete { table, key, cause: Cause::Evicted }.encode(&mut bytes);
        Effect::SetDeadline { table, key, deadline: Some(1) }.encode(&mut bytes);
        Effect::SetDeadline { table, key, deadline: None }.encode(&mut bytes);
        Effect::Append { table, key, suffix: b"s", item: None }.encode(&mut bytes);
        Effect::SetRange { table, key, offset: 2, bytes: b"r" }.encode(&mut bytes);
        Effect::Flush { table }.encode(&mut bytes);
        Effect::Swap { a: 1, b: 2 }.encode(&mut bytes);
        let content = Content::new(Kind::List, &[1, b'v']).expect("a value");
        let (deadline, marks) = (Some(1), Marks::RAW);
        Effect::PutCollection { table, key, content, deadline, marks }.encode(&mut bytes);
        Effect::Extend { table, key, content }.encode(&mut bytes);
        let edits = Edits::new(Kind::List, &[1, 1, b'v']).expect("an edit");
        for creates in [false, true] {
            Effect::Edit { table, key, edits, creates }.encode(&mut bytes);
        }
        for deadline in [None, Some(1)] {
            Effect::PutString {
                table,
                key,
                value,
                deadline,
                raw: false,
                creates: true,
                item: None,
            }
            .encode(&mut bytes);
        }
        let golden: &[u8] = &[
            1, 1, 1, b'k', 1, b'v', //
            11, 1, 3, 0xac, 2, 1, b'k', 1, b'v', //
            4, 1, 1, b'k', //
            5, 1, 1, 1, b'k', //
            6, 1, 1, b'k', //
            7, 1, 1, b'k', 1, b's', //
            8, 1, 2, 1, b'k', 1, b'r', //
            9, 1, //
            10, 1, 2, //
            12, 1, 1, 5, 1, 1, b'k', 2, 1, b'v', //
            13, 1, 1, 1, b'k', 2, 1, b'v', //
            14, 1, 1, 1, b'k', 3, 1, 1, b'v', //
            15, 1, 1, 1, b'k', 3, 1, 1, b'v', //
            16, 1, 1, b'k', 1, b'v', //
            11, 1, 5, 1, 1, b'k', 1, b'v',
        ];
        assert_eq!(bytes, golden);
    }

    #[test]
    fn memcached_attributes_keep_their_bytes() {
        for attributes in [&[9, 0, 0, 0, 0, 0, 0, 0][..], &[9, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 3]]
        {
            let golden =
                [&[56, 1, 1, 5, attributes.len() as u8], attributes, b"\x01k\x01v"].concat();
            let (effect, mut bytes) =
                (Effect::decode(&mut &golden[..]).expect("valid"), Vec::new());
            let Effect::PutString { item: Some(item), .. } = effect else { panic!("{effect:?}") };
            assert_eq!((item.cas(b"v", 0), item.flags == 7), (9, attributes.len() > 8));
            round_trip(effect);
            effect.encode(&mut bytes);
            assert_eq!(bytes, golden);
        }
    }

    #[test]
    fn raised_registers_keep_their_bytes() {
        for (opcode, encoding) in [(48, Encoding::Sparse), (49, Encoding::Dense)] {
            let updates = Updates(&[[1, 2, 7]]);
            let effect = Effect::RaiseRegisters { table: 1, key: b"k", updates, encoding };
            round_trip(effect);
            assert_eq!(Effect::decode(&mut &[opcode, 1, 1, b'k', 3, 1, 2, 7][..]), Ok(effect));
        }
    }

    proptest! {
           #[test]
           fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
               let mut input = &bytes[..];
               while !input.is_empty() && Effect::decode(&mut input).is_ok() {}
    let mut input = &bytes[..];
    while Effect::skip_keyed(&mut input).is_some() {}
           }
       }
}
