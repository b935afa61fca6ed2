//! The edits to one collection that an effect contains.
//!
//! Each edit is encoded as a code byte followed by its fields. Edits are stored in the order in
//! which they were made.

use super::codec::DecodeError;
use crate::Kind;
use crate::collection::element::{FieldElement, ScoredElement};
use crate::collection::{Content, Score};
use crate::types::ElementEdit;
use crate::varint::{self, put_bytes, take_bytes};

/// A change within a collection.
///
/// Registered types reuse four of these; see [`Edit::of_elements`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Edit<'a> {
    /// Appends a value to a list.
    Append(&'a [u8]),
    /// Inserts a value into a list, before the element at this index.
    Insert(u64, &'a [u8]),
    /// Replaces the list element at this index.
    Replace(u64, &'a [u8]),
    /// Removes a range of list elements, given its start index and length.
    RemoveRange(u64, u64),
    /// Adds a member to a set.
    Add(&'a [u8]),
    /// Sets a hash field to a value.
    Set(&'a [u8], &'a [u8]),
    /// Sets a hash field to a value with a deadline, in Unix milliseconds.
    SetUntil(&'a [u8], &'a [u8], u64),
    /// Sets the score of a sorted set member.
    Score(&'a [u8], Score),
    /// Removes a member or a field. In multi-leader and leaderless modes, it also removes the list
    /// element at a position.
    Remove(&'a [u8]),
}

const APPEND: u8 = 1;
const INSERT: u8 = 2;
const REPLACE: u8 = 3;
const REMOVE_RANGE: u8 = 4;
const ADD: u8 = 5;
const SET: u8 = 6;
const SET_UNTIL: u8 = 7;
const SCORE: u8 = 8;
const REMOVE: u8 = 9;

impl<'a> Edit<'a> {
    /// Appends the encoding of this edit.
    #[inline]
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Edit::Append(value) => put(out, APPEND, &[], &[value]),
            Edit::Insert(index, value) => put(out, INSERT, &[index], &[value]),
            Edit::Replace(index, value) => put(out, REPLACE, &[index], &[value]),
            Edit::RemoveRange(start, count) => put(out, REMOVE_RANGE, &[start, count], &[]),
            Edit::Add(member) => put(out, ADD, &[], &[member]),
            Edit::Set(field, value) => put(out, SET, &[], &[field, value]),
            Edit::SetUntil(field, value, deadline) => {
                put(out, SET_UNTIL, &[deadline], &[field, value]);
            }
            Edit::Score(member, score) => {
                out.push(SCORE);
                out.extend_from_slice(&score.value().to_le_bytes());
                put_bytes(out, member);
            }
            Edit::Remove(member) => put(out, REMOVE, &[], &[member]),
        }
    }

    /// Appends a `Set`. `element` appends the name and the value, each preceded by its length.
    #[inline]
    pub(crate) fn encode_set(out: &mut Vec<u8>, element: impl FnOnce(&mut Vec<u8>)) {
        out.push(SET);
        element(out);
    }

    /// Appends a `Remove`. `name` appends the name, preceded by its length.
    #[inline]
    pub(crate) fn encode_remove(out: &mut Vec<u8>, name: impl FnOnce(&mut Vec<u8>)) {
        out.push(REMOVE);
        name(out);
    }

    /// Appends an `Add`, like [`Edit::encode_remove`].
    pub(crate) fn encode_add(out: &mut Vec<u8>, name: impl FnOnce(&mut Vec<u8>)) {
        out.push(ADD);
        name(out);
    }

    /// The edits that build a collection with this content.
    pub fn of_content(content: Content<'a>) -> impl Iterator<Item = Edit<'a>> {
        let mut rest = content.elements();
        std::iter::from_fn(move || {
            Some(match content.kind() {
                _ if rest.is_empty() => return None,
                Kind::String | Kind::List => Edit::Append(take_bytes(&mut rest).ok()?),
                Kind::Set => Edit::Add(FieldElement::take(&mut rest).field),
                Kind::Hash => {
                    let FieldElement { field, value, deadline } = FieldElement::take(&mut rest);
                    deadline.map_or(Edit::Set(field, value), |at| Edit::SetUntil(field, value, at))
                }
                Kind::SortedSet => {
                    let ScoredElement { score, member } = ScoredElement::take(&mut rest);
                    Edit::Score(member, score)
                }
                Kind::Other(_) => {
                    Edit::Set(take_bytes(&mut rest).ok()?, take_bytes(&mut rest).ok()?)
                }
            })
        })
    }

    /// The meaning of this edit for a registered type, if it has one.
    #[must_use]
    pub fn of_elements(self) -> Option<ElementEdit<'a>> {
        match self {
            Edit::Set(name, value) => Some(ElementEdit::Put(name, value)),
            Edit::Remove(name) => Some(ElementEdit::Remove(name)),
            Edit::Add(name) => Some(ElementEdit::Announce(name)),
            Edit::RemoveRange(0, count) => Some(ElementEdit::RemoveOldest(count)),
            _ => None,
        }
    }

    fn decode(input: &mut &'a [u8]) -> Result<Edit<'a>, DecodeError> {
        let (&code, rest) = input.split_first().ok_or(DecodeError::Truncated)?;
        *input = rest;
        Ok(match code {
            APPEND => Edit::Append(take_bytes(input)?),
            INSERT => Edit::Insert(varint::take(input)?, take_bytes(input)?),
            REPLACE => Edit::Replace(varint::take(input)?, take_bytes(input)?),
            REMOVE_RANGE => Edit::RemoveRange(varint::take(input)?, varint::take(input)?),
            ADD => Edit::Add(take_bytes(input)?),
            SET => Edit::Set(take_bytes(input)?, take_bytes(input)?),
            SET_UNTIL => {
                let deadline = varint::take(input)?;
                Edit::SetUntil(take_bytes(input)?, take_bytes(input)?, deadline)
            }
            SCORE => {
                let (bytes, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
                *input = rest;
                let score = Score::new(f64::from_le_bytes(*bytes)).ok_or(DecodeError::NotAValue)?;
                Edit::Score(take_bytes(input)?, score)
            }
            REMOVE => Edit::Remove(take_bytes(input)?),
            unknown => return Err(DecodeError::UnknownEdit(unknown)),
        })
    }

    /// Whether this edit is valid for a collection of this type.
    fn suits(&self, kind: Kind) -> bool {
        if let Kind::Other(other) = kind {
            return self.of_elements().is_some_and(|edit| other.accepts(edit));
        }
        match self {
            Edit::Append(_) | Edit::Insert(..) | Edit::Replace(..) | Edit::RemoveRange(..) => {
                kind == Kind::List
            }
            Edit::Add(_) => kind == Kind::Set,
            Edit::Set(..) | Edit::SetUntil(..) => kind == Kind::Hash,
            Edit::Score(..) => kind == Kind::SortedSet,
            Edit::Remove(_) => kind != Kind::String,
        }
    }
}

#[inline]
fn put(out: &mut Vec<u8>, code: u8, numbers: &[u64], bytes: &[&[u8]]) {
    out.push(code);
    numbers.iter().for_each(|&number| varint::put(out, number));
    bytes.iter().for_each(|bytes| put_bytes(out, bytes));
}

/// The encoded edits of one effect, known to be well formed and valid for its collection type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Edits<'a> {
    kind: Kind,
    bytes: &'a [u8],
}

impl<'a> Edits<'a> {
    /// Validates edits from an untrusted source.
    pub(super) fn new(kind: Kind, bytes: &'a [u8]) -> Result<Edits<'a>, DecodeError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            if !Edit::decode(&mut rest)?.suits(kind) {
                return Err(DecodeError::NotAValue);
            }
        }
        Ok(Edits { kind, bytes })
    }

    /// Wraps the output of [`Edit::encode`] for a collection of this type. Only debug builds
    /// validate it.
    pub(crate) fn from_trusted(kind: Kind, bytes: &'a [u8]) -> Edits<'a> {
        debug_assert!(Edits::new(kind, bytes).is_ok());
        Edits { kind, bytes }
    }

    /// The type of the edited collection.
    #[must_use]
    pub fn kind(self) -> Kind {
        self.kind
    }

    pub(crate) fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Decodes the edits in order.
    pub fn iter(self) -> impl Iterator<Item = Edit<'a>> {
        let mut rest = self.bytes;
        std::iter::from_fn(
            move || if rest.is_empty() { None } else { Edit::decode(&mut rest).ok() },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Edit<'static>; 9] = [
        Edit::Append(b"v"),
        Edit::Insert(300, b"v"),
        Edit::Replace(1, b""),
        Edit::RemoveRange(2, 3),
        Edit::Add(b"m"),
        Edit::Set(b"f", b"v"),
        Edit::SetUntil(b"f", b"v", 300),
        Edit::Score(b"m", Score::ZERO),
        Edit::Remove(b"m"),
    ];

    #[test]
    fn the_encoding_of_each_edit_is_pinned() {
        let mut bytes = Vec::new();
        ALL.iter().for_each(|edit| edit.encode(&mut bytes));
        let golden: &[u8] = &[
            1, 1, b'v', //
            2, 0xac, 2, 1, b'v', //
            3, 1, 0, //
            4, 2, 3, //
            5, 1, b'm', //
            6, 1, b'f', 1, b'v', //
            7, 0xac, 2, 1, b'f', 1, b'v', //
            8, 0, 0, 0, 0, 0, 0, 0, 0, 1, b'm', //
            9, 1, b'm',
        ];
        assert_eq!(bytes, golden);
        let mut rest = &bytes[..];
        assert!(ALL.iter().all(|edit| Edit::decode(&mut rest) == Ok(*edit)));
    }

    #[test]
    fn an_edit_for_the_wrong_type_is_refused() {
        for edit in ALL {
            let mut bytes = Vec::new();
            edit.encode(&mut bytes);
            let kinds = [Kind::String, Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet];
            let accepted = kinds.iter().filter(|&&kind| Edits::new(kind, &bytes).is_ok()).count();
            assert_eq!(accepted, if matches!(edit, Edit::Remove(_)) { 4 } else { 1 }, "{edit:?}");
            assert!(Edits::new(Kind::List, &bytes[..bytes.len() - 1]).is_err());
        }
    }
}
