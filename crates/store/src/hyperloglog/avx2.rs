//! Reads the [sparse encoding](super::sparse) 32 bytes at a time, on processors with AVX2.
//!
//! A byte `01llllll` starts a two-byte run unless it ends one. The previous byte decides that,
//! unless three such bytes are adjacent, which never happens in shortest form. Every byte can thus
//! be decoded from its neighbours alone. A mask has all bits set in the bytes that it selects.

use std::arch::x86_64::{
    __m256i, _mm256_add_epi64, _mm256_and_si256 as and, _mm256_andnot_si256 as not_and,
    _mm256_cmpeq_epi8 as equal, _mm256_cmpgt_epi8 as greater, _mm256_movemask_epi8,
    _mm256_or_si256 as or, _mm256_sad_epu8, _mm256_set1_epi8 as splat, _mm256_setzero_si256,
    _mm256_slli_epi64, _mm256_sub_epi8, _mm256_xor_si256 as xor,
};

use super::REGISTERS;
use crate::simd::avx2::{WIDTH, load, sum_words};

/// The bytes before a block that decoding it needs.
const CONTEXT_LEN: usize = 3;

/// A block, as the vectors that start at it and one, two and three bytes before it.
#[derive(Clone, Copy)]
struct Block {
    own: __m256i,
    previous: __m256i,
    second_previous: __m256i,
    third_previous: __m256i,
}

impl Block {
    /// Loads the block at `offset`. Bytes outside the body are runs of four non-zero registers.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn at(body: &[u8], offset: usize) -> Block {
        let whole = offset.checked_sub(CONTEXT_LEN).and_then(|at| body[at..].first_chunk());
        let copy;
        let window = match whole {
            Some(window) => window,
            None => {
                copy = padded(body, offset);
                &copy
            }
        };
        let vector = |at: usize| load(window[at..].first_chunk().expect("it is in the window"));
        Block {
            own: vector(3),
            previous: vector(2),
            second_previous: vector(1),
            third_previous: vector(0),
        }
    }

    /// The registers that it covers, in four sums. Each byte of a two-byte run counts where it is.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn registers(&self) -> __m256i {
        let starts = long_starts(self.previous, self.own);
        let ends = long_starts(self.second_previous, self.previous);
        let length_bits = or(or(splat(3), ends), is_zero_like(self.own));
        let stored = not_and(starts, and(self.own, length_bits));
        // Lengths are stored minus one, so each run adds one in its first byte.
        let low = _mm256_sub_epi8(stored, xor(ends, splat(-1)));
        let high = and(starts, and(self.own, splat(0x3f)));
        _mm256_add_epi64(sum_bytes(low), _mm256_slli_epi64::<8>(sum_bytes(high)))
    }

    /// Its non-zero registers, in four sums.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn set_registers(&self) -> __m256i {
        let zeros = or(is_zero_like(self.own), long_starts(self.second_previous, self.previous));
        sum_bytes(not_and(zeros, _mm256_sub_epi8(and(self.own, splat(3)), splat(-1))))
    }

    /// Selects the bytes that show that the runs are not in shortest form.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn faults(&self) -> __m256i {
        let Block { own, previous, second_previous, third_previous } = *self;
        let is_short = |bytes| equal(and(bytes, splat(!0x3f)), splat(0));
        let follows_long = long_starts(third_previous, second_previous);
        let split_zeros = and(or(follows_long, is_short(previous)), is_zero_like(own));
        let ends = long_starts(second_previous, previous);
        let needlessly_long = and(ends, and(equal(previous, splat(0x40)), is_short(own)));
        let is_full = equal(and(previous, splat(3)), splat(3));
        let is_closed = or(or(follows_long, is_zero_like(previous)), is_full);
        let has_same_rank = equal(and(xor(previous, own), splat(!3)), splat(0));
        or(or(split_zeros, needlessly_long), not_and(is_closed, has_same_rank))
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn is_ambiguous(&self) -> bool {
        let earlier = and(is_long_like(self.second_previous), is_long_like(self.previous));
        _mm256_movemask_epi8(and(earlier, is_long_like(self.own))) != 0
    }
}

fn padded(body: &[u8], offset: usize) -> [u8; CONTEXT_LEN + WIDTH] {
    // A full run may precede any other, but must differ in rank from the last one to follow it.
    let full_run = if matches!(body, [.., 0x80..0x84]) { 0x87 } else { 0x83 };
    let mut window = [full_run; CONTEXT_LEN + WIDTH];
    let known = &body[offset.saturating_sub(CONTEXT_LEN)..body.len().min(offset + WIDTH)];
    window[CONTEXT_LEN.saturating_sub(offset)..][..known.len()].copy_from_slice(known);
    window
}

#[inline]
#[target_feature(enable = "avx2")]
fn is_zero_like(bytes: __m256i) -> __m256i {
    greater(bytes, splat(-1))
}

#[inline]
#[target_feature(enable = "avx2")]
fn is_long_like(bytes: __m256i) -> __m256i {
    greater(bytes, splat(0x3f))
}

#[inline]
#[target_feature(enable = "avx2")]
fn long_starts(previous: __m256i, own: __m256i) -> __m256i {
    not_and(is_long_like(previous), is_long_like(own))
}

#[inline]
#[target_feature(enable = "avx2")]
fn sum_bytes(bytes: __m256i) -> __m256i {
    _mm256_sad_epu8(bytes, _mm256_setzero_si256())
}

/// Whether the last byte starts a two-byte run.
fn ends_within_run(bytes: &[u8]) -> bool {
    matches!(bytes, [0x40..0x80] | [.., 0..0x40 | 0x80..=0xff, 0x40..0x80])
}

/// Passes the whole blocks before the run that holds a register. Returns the start of that run or
/// of an earlier one, as the bytes and the registers that precede it.
#[target_feature(enable = "avx2")]
pub(super) fn skip_blocks(body: &[u8], index: usize) -> (usize, usize) {
    let (mut offset, mut passed) = (0, 0);
    while offset + WIDTH <= body.len() {
        let block = Block::at(body, offset);
        let end = passed + sum_words(block.registers()) as usize;
        if end > index || block.is_ambiguous() {
            break;
        }
        offset += WIDTH;
        passed = end;
    }
    if ends_within_run(&body[..offset]) {
        offset -= 1;
        passed -= 256 * usize::from(body[offset] & 0x3f) + 1;
    }
    (offset, passed)
}

/// See [`super::sparse::is_canonical`].
#[target_feature(enable = "avx2")]
pub(super) fn is_canonical(body: &[u8], set_max: usize) -> bool {
    let [mut registers, mut set, mut faults] = [_mm256_setzero_si256(); 3];
    for offset in (0..body.len()).step_by(WIDTH) {
        let block = Block::at(body, offset);
        registers = _mm256_add_epi64(registers, block.registers());
        set = _mm256_add_epi64(set, block.set_registers());
        faults = or(faults, block.faults());
    }
    let in_padding = 4 * (body.len().wrapping_neg() % WIDTH);
    _mm256_movemask_epi8(faults) == 0
        && !ends_within_run(body)
        && sum_words(registers) as usize == REGISTERS + in_padding
        && sum_words(set) as usize <= set_max + in_padding
}
