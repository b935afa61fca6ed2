//! Packed sets of integers: a sorted array in which each integer is as wide as the widest one.
//!
//! This form exists only in memory. The log, snapshots and digests see the members as text.

use std::ops::ControlFlow;

use super::element::FieldElement;
use crate::size_class::size_class;

/// A set with more members becomes a tree. This bounds the cost of a write, of that conversion, and
/// of a scan step, which returns all members.
pub(super) const COUNT_MAX: usize = 512;

/// A shorter row takes less memory as text inside its entry.
const ROW_LEN_MIN: usize = 192;

/// The longest encoded element: a sign, 19 digits and two lengths.
pub(super) const ELEMENT_LEN_MAX: usize = 22;

/// Parses an integer in canonical form, so that formatting the result gives the same bytes.
#[inline]
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if !matches!(digits, [b'1'..=b'9', ..]) || digits.len() > 19 {
        return (text == b"0").then_some(0);
    }
    let magnitude = digits.iter().try_fold(0u64, |sum, digit| {
        digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0'))
    })?;
    match digits.len() < text.len() {
        true => 0i64.checked_sub_unsigned(magnitude),
        false => magnitude.try_into().ok(),
    }
}

impl FieldElement<'_> {
    /// The integer that represents this element without loss, if there is one.
    pub(super) fn integer(&self) -> Option<i64> {
        parse_integer(self.field).filter(|_| self.value.is_empty() && self.deadline.is_none())
    }
}

/// Distinct integers in ascending order.
#[derive(Clone, Debug)]
pub(super) struct Integers {
    /// Little-endian integers, after `8 - width` bytes of padding. Each is therefore the upper part
    /// of a 64-bit word, and takes one load and one shift to read.
    pub(super) bytes: Vec<u8>,
    /// The bytes per integer, from 1 to 8.
    width: usize,
    len: usize,
}

impl Integers {
    /// Packs a row, if it holds only integers and packing saves memory.
    pub(super) fn of_row(mut row: &[u8]) -> Option<Integers> {
        if row.len() < ROW_LEN_MIN {
            return None;
        }
        let next = || (!row.is_empty()).then(|| FieldElement::take(&mut row).integer());
        let mut all: Vec<i64> = std::iter::from_fn(next).collect::<Option<_>>()?;
        all.sort_unstable();
        all.dedup();
        Some(Integers::of_sorted(&all, all.iter().copied().map(width_of).max()?))
    }

    fn of_sorted(all: &[i64], width: usize) -> Integers {
        let mut bytes = Vec::with_capacity(size_class(8 - width + all.len() * width));
        bytes.resize(8 - width, 0);
        all.iter().for_each(|integer| bytes.extend_from_slice(&integer.to_le_bytes()[..width]));
        Integers { bytes, width, len: all.len() }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory(&self) -> usize {
        size_class(self.bytes.len())
    }

    /// The integer at `index`, which must be in range.
    #[inline(always)]
    pub(super) fn at(&self, index: usize) -> i64 {
        let word = self.bytes[index * self.width..].first_chunk().expect("the index is in range");
        i64::from_le_bytes(*word) >> (64 - 8 * self.width)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = i64> {
        (0..self.len).map(|index| self.at(index))
    }

    /// Visits the integers from index `from` on, as set members.
    pub(super) fn walk(
        &self,
        from: u64,
        mut visit: impl FnMut(FieldElement<'_>) -> ControlFlow<()>,
    ) {
        let mut digits = itoa::Buffer::new();
        let _ = (from..self.len as u64).try_for_each(|index| {
            let field = digits.format(self.at(index as usize)).as_bytes();
            visit(FieldElement { field, value: b"", deadline: None })
        });
    }

    /// The index of an integer, or `Err` with the index where it belongs.
    #[inline]
    pub(super) fn search(&self, integer: i64) -> Result<usize, usize> {
        let (mut low, mut size) = (0, self.len + 1);
        while size > 1 {
            let half = size / 2;
            let is_after = self.at(low + half - 1) < integer;
            low = std::hint::select_unpredictable(is_after, low + half, low);
            size -= half;
        }
        if low < self.len && self.at(low) == integer { Ok(low) } else { Err(low) }
    }

    /// Adds an integer, and returns whether it is new. Returns `None` if the set is full.
    pub(super) fn insert(&mut self, integer: i64) -> Option<bool> {
        let Err(index) = self.search(integer) else { return Some(false) };
        if self.len >= COUNT_MAX {
            return None;
        }
        if width_of(integer) > self.width {
            *self = Integers::of_sorted(&Vec::from_iter(self.iter()), width_of(integer));
        }
        let (at, end) = (self.offset(index), self.bytes.len());
        self.bytes.reserve_exact(size_class(end + self.width) - end);
        self.bytes.splice(at..at, integer.to_le_bytes()[..self.width].iter().copied());
        self.len += 1;
        Some(true)
    }

    /// Removes an integer. Returns whether it existed.
    pub(super) fn remove(&mut self, integer: i64) -> bool {
        let Ok(index) = self.search(integer) else { return false };
        self.bytes.drain(self.offset(index)..self.offset(index + 1));
        self.bytes.shrink_to(self.memory());
        self.len -= 1;
        true
    }

    fn offset(&self, index: usize) -> usize {
        8 - self.width + index * self.width
    }
}

/// The bytes that an integer needs, including its sign.
fn width_of(integer: i64) -> usize {
    (64 - (integer ^ (integer >> 63)).leading_zeros() as usize) / 8 + 1
}
