//! The loops for x86-64 processors with AVX2. Each leaves an incomplete block to the portable code.

use std::arch::x86_64::{
    __m256i, _mm256_add_epi8, _mm256_add_epi64, _mm256_and_si256, _mm256_cmpeq_epi8,
    _mm256_extract_epi64, _mm256_max_epu8, _mm256_or_si256, _mm256_permutevar8x32_epi32,
    _mm256_sad_epu8, _mm256_set1_epi8, _mm256_set1_epi32, _mm256_setr_epi32, _mm256_setzero_si256,
    _mm256_shuffle_epi8, _mm256_slli_epi32, _mm256_srli_epi16, _mm256_sub_epi8, _mm256_xor_si256,
};
use std::mem::transmute;

use super::portable;

/// The length of a vector in bytes.
pub(crate) const WIDTH: usize = 32;

#[inline(always)]
pub(crate) fn load(bytes: &[u8; WIDTH]) -> __m256i {
    // SAFETY: the types have the same size, and every bit pattern is valid for both.
    unsafe { transmute(*bytes) }
}

#[inline(always)]
fn to_bytes(vector: __m256i) -> [u8; WIDTH] {
    // SAFETY: the types have the same size, and every bit pattern is valid for both.
    unsafe { transmute(vector) }
}

/// Repeats a table for `_mm256_shuffle_epi8`, which works on each half of a vector separately.
const fn in_both_halves(half: [u8; 16]) -> __m256i {
    // SAFETY: the types have the same size, and every bit pattern is valid for both.
    unsafe { transmute([half; 2]) }
}

/// Adds up four 64-bit words.
#[inline]
#[target_feature(enable = "avx2")]
pub(crate) fn sum_words(words: __m256i) -> u64 {
    let low = _mm256_extract_epi64::<0>(words) + _mm256_extract_epi64::<1>(words);
    let high = _mm256_extract_epi64::<2>(words) + _mm256_extract_epi64::<3>(words);
    (low + high).cast_unsigned()
}

/// Counts the set bits of each 64-bit word, by looking up four bits at a time.
#[inline]
#[target_feature(enable = "avx2")]
fn ones_by_word(vector: __m256i) -> __m256i {
    const ONES: __m256i = in_both_halves([0, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4]);
    let look_up = |bits| _mm256_shuffle_epi8(ONES, _mm256_and_si256(bits, _mm256_set1_epi8(0xf)));
    let by_byte = _mm256_add_epi8(look_up(vector), look_up(_mm256_srli_epi16::<4>(vector)));
    _mm256_sad_epu8(by_byte, _mm256_setzero_si256())
}

/// Adds each bit of `a` and `b` to that of `sum`, and returns the carries.
#[inline]
#[target_feature(enable = "avx2")]
fn add_bits(sum: &mut __m256i, a: __m256i, b: __m256i) -> __m256i {
    let odd = _mm256_xor_si256(a, b);
    let carries = _mm256_or_si256(_mm256_and_si256(a, b), _mm256_and_si256(odd, *sum));
    *sum = _mm256_xor_si256(odd, *sum);
    carries
}

/// The Harley-Seal method: carry-save adders leave only one vector in eight to be counted.
#[target_feature(enable = "avx2,popcnt")]
pub(super) fn count_ones(bytes: &[u8]) -> u64 {
    // Unaligned vectors would span two cache lines.
    let head_len = bytes.as_ptr().addr().wrapping_neg() % WIDTH;
    let (head, body) = bytes.split_at(head_len.min(bytes.len()));
    let (blocks, tail) = body.as_chunks::<{ 8 * WIDTH }>();
    let [mut ones, mut twos, mut fours, mut eights] = [_mm256_setzero_si256(); 4];
    for block in blocks {
        let vectors = block.as_chunks().0;
        let mut add_two =
            |at: usize| add_bits(&mut ones, load(&vectors[at]), load(&vectors[at + 1]));
        let first = add_bits(&mut twos, add_two(0), add_two(2));
        let second = add_bits(&mut twos, add_two(4), add_two(6));
        eights = _mm256_add_epi64(eights, ones_by_word(add_bits(&mut fours, first, second)));
    }
    let count = |vector| sum_words(ones_by_word(vector));
    let in_blocks = 8 * sum_words(eights) + 4 * count(fours) + 2 * count(twos) + count(ones);
    portable::count_ones(head) + in_blocks + portable::count_ones(tail)
}

#[target_feature(enable = "avx2")]
pub(super) fn find_other(bytes: &[u8], skipped: u8) -> Option<usize> {
    portable::find_other(bytes, skipped)
}

#[target_feature(enable = "avx2")]
pub(super) fn combine(target: &mut [u8], other: &[u8], operation: impl Fn(u8, u8) -> u8) {
    portable::combine(target, other, operation);
}

#[target_feature(enable = "avx2")]
pub(super) fn merge_packed(ranks: &mut [u8], mut packed: &[u8]) {
    let mut done = 0;
    for own in ranks.as_chunks_mut().0 {
        let Some(bytes) = packed.first_chunk() else { break };
        *own = to_bytes(_mm256_max_epu8(load(own), unpack_registers(load(bytes))));
        packed = &packed[WIDTH / 8 * 6..];
        done += WIDTH;
    }
    portable::merge_packed(&mut ranks[done..], packed);
}

/// Expands the first 24 bytes of a vector to 32 ranks.
#[inline]
#[target_feature(enable = "avx2")]
fn unpack_registers(packed: __m256i) -> __m256i {
    // Each 32-bit word gets the three bytes of four registers. The masks drop its fourth byte.
    const TRIPLES: __m256i = in_both_halves([0, 1, 2, 0, 3, 4, 5, 0, 6, 7, 8, 0, 9, 10, 11, 0]);
    let halves = _mm256_permutevar8x32_epi32(packed, _mm256_setr_epi32(0, 1, 2, 3, 3, 4, 5, 6));
    let words = _mm256_shuffle_epi8(halves, TRIPLES);
    let masked = |bits, mask| _mm256_and_si256(bits, _mm256_set1_epi32(mask));
    let pairs =
        _mm256_or_si256(masked(words, 0xfff), masked(_mm256_slli_epi32::<4>(words), 0xfff_0000));
    _mm256_or_si256(masked(pairs, 0x3f_003f), masked(_mm256_slli_epi32::<2>(pairs), 0x3f00_3f00))
}

/// The ranks of a sketch lie close together, so one pass for each rank that can occur is faster
/// than one increment for each register.
#[target_feature(enable = "avx2")]
pub(super) fn histogram(ranks: &[u8]) -> [u32; 64] {
    // A block has fewer than 256 vectors, so its counters fit in bytes.
    let (blocks, rest) = ranks.as_chunks::<{ 32 * WIDTH }>();
    let mut histogram = portable::histogram(rest);
    for block in blocks {
        let (mut lowest, mut highest) = (u8::MAX, 0);
        for &rank in block {
            (lowest, highest) = (lowest.min(rank), highest.max(rank));
        }
        for rank in lowest..=highest {
            let (wanted, zero) = (_mm256_set1_epi8(rank.cast_signed()), _mm256_setzero_si256());
            let mut counts = zero;
            for vector in block.as_chunks().0 {
                // A match is -1.
                counts = _mm256_sub_epi8(counts, _mm256_cmpeq_epi8(load(vector), wanted));
            }
            histogram[usize::from(rank % 64)] += sum_words(_mm256_sad_epu8(counts, zero)) as u32;
        }
    }
    histogram
}
