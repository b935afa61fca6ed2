//! Maps an element to a register and a rank. The hash function and its seed are part of the stored format.

use super::{INDEX_BITS, REGISTERS, Update};

const SEED: u64 = 0xadc8_3b19;

/// Returns the update that adds an element to a sketch.
#[inline]
#[must_use]
pub fn update_for(element: &[u8]) -> Update {
    let hash = murmur64a(element);
    let zeros = (hash >> INDEX_BITS).trailing_zeros().min(u64::BITS - INDEX_BITS);
    Update { index: (hash % REGISTERS as u64) as u16, rank: zeros as u8 + 1 }
}

/// Austin Appleby's MurmurHash64A, little-endian.
#[inline]
fn murmur64a(bytes: &[u8]) -> u64 {
    let multiply = |word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995);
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
