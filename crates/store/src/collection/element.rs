//! The encoding of elements, which are packed back to back in rows. It is the same in memory, in
//! snapshots and in the log.
//!
//! ```text
//! list          varint length, value; if several regions write, the value starts with
//!               varint length, position
//! hash, set     varint (length * 2 + 1 if it expires), [u64 deadline], field, varint length, value
//! sorted set    u64 score, encoded to sort numerically; varint length, member
//! other types   varint length, name; varint length, value
//! ```
//! All integers are little-endian. The elements of a set are fields with empty values.
//!
//! The functions here read rows that the store wrote itself, and panic on malformed ones. External
//! input must pass [`whole`] first.

use crate::Kind;

/// A score of a sorted set: a float other than NaN, ordered numerically. Zero has no sign.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Score(u64);

impl Default for Score {
    fn default() -> Score {
        Score::ZERO
    }
}

const SIGN: u64 = 1 << 63;

impl Score {
    /// Zero.
    pub const ZERO: Score = Score(SIGN);

    /// Returns `None` for NaN.
    #[must_use]
    pub fn new(value: f64) -> Option<Score> {
        if value.is_nan() {
            return None;
        }
        let bits = (value + 0.0).to_bits();
        Some(Score(if bits & SIGN == 0 { bits | SIGN } else { !bits }))
    }

    /// The score as a float.
    #[inline]
    #[must_use]
    pub fn value(self) -> f64 {
        f64::from_bits(if self.0 & SIGN == 0 { !self.0 } else { self.0 & !SIGN })
    }

    pub(crate) fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    /// Decodes bytes that [`Score::to_bytes`] produced or that [`whole`] has validated.
    pub(crate) fn from_bytes(bytes: [u8; 8]) -> Score {
        Score(u64::from_le_bytes(bytes))
    }

    fn is_number(self) -> bool {
        Score::new(self.value()) == Some(self)
    }
}

/// Appends a varint.
#[inline]
pub(crate) fn put_len(out: &mut Vec<u8>, mut len: usize) {
    while len >= 0x80 {
        out.push(len as u8 | 0x80);
        len >>= 7;
    }
    out.push(len as u8);
}

/// Appends a length and the bytes.
#[inline]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Decodes the varint at the start of `input`. Returns its value and its length in bytes.
#[inline(always)]
fn len_at(input: &[u8]) -> (usize, usize) {
    let first = input[0];
    if first < 0x80 {
        return (usize::from(first), 1);
    }
    let (mut value, mut width) = (usize::from(first & 0x7f), 1);
    loop {
        let byte = input[width];
        value |= usize::from(byte & 0x7f) << (7 * width);
        width += 1;
        if byte < 0x80 {
            return (value, width);
        }
    }
}

/// Removes a length-prefixed byte string from the front of `input`, and returns it.
#[inline(always)]
pub(crate) fn take_bytes<'a>(input: &mut &'a [u8]) -> &'a [u8] {
    let (len, width) = len_at(input);
    let (bytes, rest) = input[width..].split_at(len);
    *input = rest;
    bytes
}

#[inline(always)]
fn take_u64(input: &mut &[u8]) -> u64 {
    let (bytes, rest) = input.split_first_chunk().expect("a row holds whole elements");
    *input = rest;
    u64::from_le_bytes(*bytes)
}

/// A field of a hash, or a member of a set, which has an empty value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FieldElement<'a> {
    pub(crate) field: &'a [u8],
    pub(crate) value: &'a [u8],
    /// The field's deadline, in Unix milliseconds.
    pub(crate) deadline: Option<u64>,
}

impl<'a> FieldElement<'a> {
    #[inline]
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_len(out, self.field.len() << 1 | usize::from(self.deadline.is_some()));
        if let Some(deadline) = self.deadline {
            out.extend_from_slice(&deadline.to_le_bytes());
        }
        out.extend_from_slice(self.field);
        put_bytes(out, self.value);
    }

    pub(super) fn to_vec(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.field.len() + self.value.len() + 16);
        self.put(&mut bytes);
        bytes
    }

    #[inline(always)]
    pub(crate) fn take(input: &mut &'a [u8]) -> FieldElement<'a> {
        let (head, width) = len_at(input);
        *input = &input[width..];
        let deadline = if head & 1 == 0 { None } else { Some(take_u64(input)) };
        let (field, rest) = input.split_at(head >> 1);
        *input = rest;
        FieldElement { field, value: take_bytes(input), deadline }
    }

    /// Returns the name of the element at offset `at` and the offset of the next one, for searches.
    ///
    /// Each offset depends on the previous element's lengths, so a scan waits for a load at each
    /// element. Branching on the common cases, especially an empty value, lets the processor
    /// continue speculatively.
    #[inline(always)]
    pub(crate) fn skim(row: &[u8], at: usize) -> (&[u8], usize) {
        let head = row[at];
        if head & 0x81 == 0 {
            let end = at + 1 + usize::from(head >> 1);
            let field = &row[at + 1..end];
            match row[end] {
                0 => return (field, end + 1),
                len @ 1..0x80 => return (field, end + 1 + usize::from(len)),
                _ => {}
            }
        }
        Self::skim_any(row, at)
    }

    #[cold]
    fn skim_any(row: &[u8], at: usize) -> (&[u8], usize) {
        let mut rest = &row[at..];
        let element = FieldElement::take(&mut rest);
        (element.field, row.len() - rest.len())
    }

    #[inline]
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now_ms)
    }
}

/// A member of a sorted set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ScoredElement<'a> {
    pub(crate) score: Score,
    pub(crate) member: &'a [u8],
}

impl<'a> ScoredElement<'a> {
    #[inline]
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.score.to_bytes());
        put_bytes(out, self.member);
    }

    #[inline(always)]
    pub(crate) fn take(input: &mut &'a [u8]) -> ScoredElement<'a> {
        let score = Score(take_u64(input));
        ScoredElement { score, member: take_bytes(input) }
    }
}

/// Appends an element of a CRDT list: its position, followed by its value.
pub(crate) fn put_positioned(out: &mut Vec<u8>, position: &[u8], value: &[u8]) {
    put_bytes(out, position);
    out.extend_from_slice(value);
}

/// Splits an element of a CRDT list into its position and its value.
#[inline]
pub fn split_positioned(element: &[u8]) -> (&[u8], &[u8]) {
    let mut rest = element;
    let len = checked_len(&mut rest).filter(|&len| len <= rest.len());
    len.map_or((&[], element), |len| rest.split_at(len))
}

/// Validates the bytes as elements of this kind, and returns their number. Returns `None` if an
/// element is truncated or malformed, or if a score is not a number.
pub(crate) fn whole(kind: Kind, mut input: &[u8]) -> Option<u64> {
    let mut count = 0;
    while !input.is_empty() {
        match kind {
            Kind::String => return None,
            Kind::List => skip_bytes(&mut input)?,
            Kind::Other(other) => {
                let (name, value) = (checked_bytes(&mut input)?, checked_bytes(&mut input)?);
                other.is_element(name, value).then_some(())?;
            }
            Kind::Set | Kind::Hash => {
                let head = checked_len(&mut input)?;
                let len = (head >> 1).checked_add(if head & 1 == 0 { 0 } else { 8 })?;
                input = input.get(len..)?;
                skip_bytes(&mut input)?;
            }
            Kind::SortedSet => {
                let (score, rest) = input.split_first_chunk()?;
                input = rest;
                skip_bytes(&mut input)?;
                Score::from_bytes(*score).is_number().then_some(())?;
            }
        }
        count += 1;
    }
    Some(count)
}

fn skip_bytes(input: &mut &[u8]) -> Option<()> {
    checked_bytes(input).map(drop)
}

fn checked_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = checked_len(input)?;
    input.split_off(..len)
}

fn checked_len(input: &mut &[u8]) -> Option<usize> {
    let mut value = 0u64;
    for (i, &byte) in input.iter().enumerate().take(9) {
        value |= u64::from(byte & 0x7f) << (7 * i);
        if byte < 0x80 {
            *input = &input[i + 1..];
            return usize::try_from(value).ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn scores_sort_as_numbers_do() {
        let numbers =
            [f64::NEG_INFINITY, -1e300, -1.5, -1.0, -1e-310, 0.0, 1e-310, 1.0, 2.0, f64::INFINITY];
        let scores: Vec<_> =
            numbers.iter().map(|&value| Score::new(value).expect("a number")).collect();
        assert!(scores.is_sorted_by(|a, b| a < b));
        assert!(scores.iter().zip(numbers).all(|(score, value)| score.value() == value));
        assert_eq!(Score::new(-0.0), Score::new(0.0));
        assert_eq!(Score::new(f64::NAN), None);
        assert!(!Score(0).is_number() && !Score(u64::MAX).is_number());
    }

    #[test]
    fn elements_survive_a_round_trip() {
        let mut row = Vec::new();
        let long = [7; 300];
        let fields =
            [(None, &b""[..], &b""[..]), (Some(u64::MAX), b"f", &long), (Some(0), &long, b"v")]
                .map(|(deadline, field, value)| FieldElement { field, value, deadline });
        fields.iter().for_each(|element| element.put(&mut row));
        assert_eq!(whole(Kind::Hash, &row), Some(3));
        let mut input = &row[..];
        assert_eq!(fields.map(|_| FieldElement::take(&mut input)), fields);
        assert!(input.is_empty());
        assert!(
            (1..row.len()).filter_map(|len| whole(Kind::Hash, &row[..len])).all(|count| count < 3)
        );
    }

    proptest! {
        #[test]
        fn validated_rows_can_be_decoded(row in prop::collection::vec(any::<u8>(), 0..60)) {
            for kind in [Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet] {
                let Some(count) = whole(kind, &row) else { continue };
                let mut input = &row[..];
                for _ in 0..count {
                    match kind {
                        Kind::List => { take_bytes(&mut input); }
                        Kind::SortedSet => { ScoredElement::take(&mut input); }
                        _ => { FieldElement::take(&mut input); }
                    }
                }
                prop_assert!(input.is_empty());
            }
        }
    }
}
