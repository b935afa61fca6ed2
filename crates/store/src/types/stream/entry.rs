//! The fields of an entry, encoded the same way in memory, in the log and in snapshots.
//!
//! ```text
//! header  varint source, varint number of fields, each field name as bytes
//! body    for each value: varint (length * 2) and its bytes, or varint (integer * 2 + 1)
//! ```

use std::borrow::Cow;

use super::block::Item;
use super::bytes::{put_bytes, put_varint, take_bytes, take_varint};
use super::{Source, StreamId};

/// An entry of a stream: an id and at least one field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamEntry<'a>(pub(super) Item<'a>);

/// The value of a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FieldValue<'a> {
    /// Any bytes.
    Bytes(&'a [u8]),
    /// The decimal digits of this number.
    Integer(i64),
}

impl<'a> FieldValue<'a> {
    /// The bytes that the client stored.
    #[must_use]
    pub fn to_bytes(self) -> Cow<'a, [u8]> {
        match self {
            FieldValue::Bytes(bytes) => bytes.into(),
            FieldValue::Integer(number) => number.to_string().into_bytes().into(),
        }
    }

    fn take(input: &mut &'a [u8]) -> Option<FieldValue<'a>> {
        match take_varint(input)? {
            head if head & 1 == 1 => Some(FieldValue::Integer((head >> 1).cast_signed())),
            head => input.split_off(..usize::try_from(head >> 1).ok()?).map(FieldValue::Bytes),
        }
    }
}

impl<'a> StreamEntry<'a> {
    /// Encodes pairs of name and value, at least one, into `buffer`.
    pub fn encode<'f>(
        buffer: &'a mut Vec<u8>,
        source: Source,
        id: StreamId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) -> StreamEntry<'a> {
        buffer.clear();
        put_varint(buffer, source.0.into());
        put_varint(buffer, fields.len() as u64);
        fields.clone().for_each(|(name, _)| put_bytes(buffer, name));
        let header_len = buffer.len();
        for (_, value) in fields {
            if let Some(number) = canonical_integer(value) {
                put_varint(buffer, number << 1 | 1);
            } else {
                put_varint(buffer, (value.len() as u64) << 1);
                buffer.extend_from_slice(value);
            }
        }
        let (header, body) = buffer.split_at(header_len);
        StreamEntry(Item { id, header, body })
    }

    /// Validates a header followed by its body.
    pub(crate) fn decode(id: StreamId, bytes: &'a [u8]) -> Option<StreamEntry<'a>> {
        let mut rest = bytes;
        u32::try_from(take_varint(&mut rest)?).ok()?;
        let count = take_varint(&mut rest).filter(|&count| count > 0)?;
        (0..count).try_for_each(|_| take_bytes(&mut rest).map(drop))?;
        let (header, body) = bytes.split_at(bytes.len() - rest.len());
        (0..count).try_for_each(|_| FieldValue::take(&mut rest).map(drop))?;
        rest.is_empty().then_some(StreamEntry(Item { id, header, body }))
    }

    /// The same entry as written by another source.
    pub(crate) fn with_source(self, source: Source, buffer: &'a mut Vec<u8>) -> StreamEntry<'a> {
        buffer.clear();
        put_varint(buffer, source.0.into());
        buffer.extend_from_slice(self.split_header().1);
        StreamEntry(Item { header: buffer, ..self.0 })
    }

    /// The entry's id.
    #[must_use]
    pub fn id(self) -> StreamId {
        self.0.id
    }

    /// The writer that added it.
    #[must_use]
    pub fn source(self) -> Source {
        self.split_header().0
    }

    /// Names and values in the order in which the client gave them.
    pub fn fields(self) -> impl ExactSizeIterator<Item = (&'a [u8], FieldValue<'a>)> {
        let (mut names, mut values) = (self.split_header().1, self.0.body);
        let count = take_varint(&mut names).unwrap_or(0) as usize;
        (0..count).map(move |_| {
            let field = take_bytes(&mut names).zip(FieldValue::take(&mut values));
            field.expect("an entry is validated when it is decoded")
        })
    }

    /// Names and values separated by spaces, for operators.
    pub(crate) fn to_text(self) -> Vec<u8> {
        let words = self.fields().flat_map(|(name, value)| [name.into(), value.to_bytes()]);
        words.collect::<Vec<Cow<'_, [u8]>>>().join(&b' ')
    }

    fn split_header(self) -> (Source, &'a [u8]) {
        let mut rest = self.0.header;
        (Source(take_varint(&mut rest).unwrap_or(0) as u32), rest)
    }
}

/// The positive number below 10^18 that these digits spell without leading zeros.
fn canonical_integer(value: &[u8]) -> Option<u64> {
    if value.len() > 18 || !matches!(value, [b'1'..=b'9', ..]) {
        return None;
    }
    value.iter().try_fold(0, |number, digit| {
        digit.is_ascii_digit().then(|| number * 10 + u64::from(digit - b'0'))
    })
}
