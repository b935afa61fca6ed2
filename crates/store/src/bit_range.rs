//! A range of bits in a string. Bit 0 is the highest bit of the first byte, as in SETBIT.

use std::ops::Range;

/// Consecutive bits of a string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BitRange {
    /// The offset of the first bit.
    pub start: u64,
    /// The number of bits.
    pub len: u64,
}

impl BitRange {
    /// No string has this many bits, so a greater offset or length indicates corruption.
    pub(crate) const LIMIT: u64 = 1 << 42;

    /// All bits of these bytes.
    #[must_use]
    pub fn of_bytes(bytes: Range<usize>) -> BitRange {
        BitRange { start: 8 * bytes.start as u64, len: 8 * bytes.len() as u64 }
    }

    /// An empty range within the last of `len` bytes. Writing it only extends a shorter string.
    #[must_use]
    pub fn extending_to(len: usize) -> BitRange {
        BitRange { start: 8 * len as u64 - 1, len: 0 }
    }

    /// Returns `None` if the numbers are too large for any string.
    pub(crate) fn checked(start: u64, len: u64) -> Option<BitRange> {
        (start.max(len) <= BitRange::LIMIT).then_some(BitRange { start, len })
    }

    pub(crate) fn end(self) -> u64 {
        self.start + self.len
    }

    /// The offsets of the bytes that the range lies in.
    pub(crate) fn bytes(self) -> Range<usize> {
        (self.start / 8) as usize..self.end().div_ceil(8) as usize
    }

    /// The bits that both ranges contain, if there are any.
    pub(crate) fn intersection(self, other: BitRange) -> Option<BitRange> {
        let (start, end) = (self.start.max(other.start), self.end().min(other.end()));
        (start < end).then(|| BitRange { start, len: end - start })
    }

    /// Copies these bits from `source` to `target`, which both hold the range's
    /// [bytes](BitRange::bytes).
    pub(crate) fn copy(self, source: &[u8], target: &mut [u8]) {
        let (Some(&first), Some(&last)) = (target.first(), target.last()) else { return };
        target.copy_from_slice(source);
        let before = !(u8::MAX >> (self.start % 8));
        let after = !(u8::MAX << (self.end().next_multiple_of(8) - self.end()));
        target[0] = target[0] & !before | first & before;
        target[source.len() - 1] = target[source.len() - 1] & !after | last & after;
    }
}
