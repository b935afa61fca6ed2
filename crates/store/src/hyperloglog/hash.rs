//! Maps an element to a register and a rank. The hash function and its seed are part of the stored
//! format.

use super::{INDEX_BITS, REGISTERS, Update};

const SEED: u64 = 0xadc8_3b19;
const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
/// The inverse of [`MULTIPLIER`] modulo 2^64.
const INVERSE: u64 = 0x5f7a_0ea7_e59b_19bd;

/// Returns the update that adds an element to a sketch.
#[inline]
#[must_use]
pub fn update_for(element: &[u8]) -> Update {
    let hash = murmur64a(element);
    let zeros = (hash >> INDEX_BITS).trailing_zeros().min(u64::BITS - INDEX_BITS);
    Update { index: (hash % REGISTERS as u64) as u16, rank: zeros as u8 + 1 }
}

impl Update {
    /// Returns an element whose PFADD has this effect, by inverting the hash of one word.
    #[must_use]
    pub fn element(self) -> [u8; 8] {
        let divide = |word: u64| word.wrapping_mul(INVERSE);
        let unfold = |word: u64| word ^ (word >> 47);
        let rank_bit = 1_u64.checked_shl(INDEX_BITS + u32::from(self.rank) - 1).unwrap_or(0);
        let hash = unfold(divide(unfold(rank_bit | u64::from(self.index))));
        divide(unfold(divide(divide(hash) ^ SEED ^ MULTIPLIER.wrapping_mul(8)))).to_le_bytes()
    }
}

/// Austin Appleby's MurmurHash64A, little-endian.
#[inline]
fn murmur64a(bytes: &[u8]) -> u64 {
    let multiply = |word: u64| word.wrapping_mul(MULTIPLIER);
    let fold = |word: u64| word ^ (word >> 47);
    let (words, tail) = bytes.as_chunks();
    let mut hash = words.iter().fold(SEED ^ multiply(bytes.len() as u64), |hash, word| {
        multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))))
    });
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rfold(0, |word, &byte| word << 8 | u64::from(byte)));
    }
    fold(multiply(fold(hash)))
}

#[test]
fn every_update_has_an_element() {
    for (index, rank) in (0..REGISTERS as u16).zip((1..=51).cycle()) {
        assert_eq!(update_for(&Update { index, rank }.element()), Update { index, rank });
    }
}
