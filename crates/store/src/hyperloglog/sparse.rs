//! The sparse encoding: runs of registers with equal ranks. Lengths and ranks are stored minus one.
//!
//! ```text
//! 00llllll            1 to 64 zeros
//! 01llllll llllllll   1 to 16,384 zeros
//! 1rrrrrll            1 to 4 registers of rank 1 to 32
//! ```

use super::estimate::Histogram;
use super::{HEADER_LEN, Invalid, REGISTERS, Update};

/// The largest rank that this encoding can hold.
pub(super) const RANK_MAX: u8 = 32;
const SHORT_ZEROS_MAX: usize = 64;
const RANKED_MAX: usize = 4;

#[derive(Clone, Copy, Default)]
struct Run {
    rank: u8,
    len: usize,
}

/// The start of a run.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// Bytes before it.
    offset: usize,
    /// Registers before it.
    index: usize,
}

impl Cursor {
    /// Reads a run and moves past it. The run never extends beyond the last register.
    #[inline]
    fn read(&mut self, body: &[u8]) -> Result<Run, Invalid> {
        let (rank, len, size) = match body[self.offset..] {
            [byte @ 0x80..=0xff, ..] => ((byte >> 2 & 0x1f) + 1, usize::from(byte & 3), 1),
            [byte @ 0..0x40, ..] => (0, usize::from(byte), 1),
            [high, low, ..] => (0, usize::from(u16::from_be_bytes([high & 0x3f, low])), 2),
            _ => return Err(Invalid::Corrupt),
        };
        self.offset += size;
        self.index += len + 1;
        if self.index > REGISTERS { Err(Invalid::Corrupt) } else { Ok(Run { rank, len: len + 1 }) }
    }
}

/// Writes runs in their shortest form, joining neighbours of equal rank.
struct Encoder<'o> {
    out: &'o mut Vec<u8>,
    pending: Run,
}

impl Encoder<'_> {
    fn push(&mut self, run: Run) {
        if run.len > 0 && run.rank != self.pending.rank {
            self.flush();
            self.pending.rank = run.rank;
        }
        self.pending.len += run.len;
    }

    fn flush(&mut self) {
        let Run { rank, len } = std::mem::take(&mut self.pending);
        match (rank, len) {
            (_, 0) => {}
            (0, ..=SHORT_ZEROS_MAX) => self.out.push((len - 1) as u8),
            (0, _) => self.out.extend_from_slice(&(0x4000 | (len - 1) as u16).to_be_bytes()),
            _ => {
                let lens = (0..len).step_by(RANKED_MAX).map(|done| RANKED_MAX.min(len - done));
                self.out.extend(lens.map(|len| 0x80 | (rank - 1) << 2 | (len - 1) as u8));
            }
        }
    }
}

pub(super) fn encode(ranks: &[u8; REGISTERS], out: &mut Vec<u8>) {
    let mut encoder = Encoder { out, pending: Run::default() };
    for equal in ranks.chunk_by(u8::eq) {
        encoder.push(Run { rank: equal[0], len: equal.len() });
    }
    encoder.flush();
}

/// Visits each run with the index of its first register.
fn for_each(body: &[u8], mut visit: impl FnMut(usize, Run)) -> Result<(), Invalid> {
    let mut cursor = Cursor::default();
    while cursor.offset < body.len() {
        visit(cursor.index, cursor.read(body)?);
    }
    if cursor.index == REGISTERS { Ok(()) } else { Err(Invalid::Corrupt) }
}

pub(super) fn merge_into(body: &[u8], ranks: &mut [u8; REGISTERS]) -> Result<(), Invalid> {
    for_each(body, |first, run| {
        if run.rank > 0 {
            ranks[first..first + run.len].iter_mut().for_each(|rank| *rank = run.rank.max(*rank));
        }
    })
}

pub(super) fn histogram(body: &[u8]) -> Result<Histogram, Invalid> {
    let mut histogram = [0; 64];
    for_each(body, |_, run| histogram[usize::from(run.rank)] += run.len as u32)?;
    Ok(histogram)
}

/// Whether [`encode`] would write these bytes, and at most `set_max` registers are non-zero.
pub(super) fn is_canonical(body: &[u8], set_max: usize) -> bool {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { super::avx2::is_canonical(body, set_max) };
    }
    is_canonical_by_runs(body, set_max)
}

/// [`is_canonical`] without vector instructions.
pub(super) fn is_canonical_by_runs(body: &[u8], set_max: usize) -> bool {
    let (mut set, mut shortest_len, mut are_joined) = (0, 0, true);
    // The rank of the previous run, unless that run was full.
    let mut extensible = None;
    let read = for_each(body, |_, Run { rank, len }| {
        are_joined &= extensible != Some(rank);
        extensible = (rank == 0 || len < RANKED_MAX).then_some(rank);
        set += if rank > 0 { len } else { 0 };
        shortest_len += 1 + usize::from(len > SHORT_ZEROS_MAX);
    });
    read.is_ok() && are_joined && shortest_len == body.len() && set <= set_max
}

/// Skips the runs in the next eight bytes without branching on their types.
/// Returns None near the end, and for adjacent two-byte runs whose starts are ambiguous.
#[inline]
fn skip_word(body: &[u8], cursor: Cursor) -> Option<Cursor> {
    const EACH_BYTE: u64 = u64::MAX / 0xff;
    let word = u64::from_le_bytes(*body[cursor.offset..].first_chunk()?);
    // Each mask has the lowest bit set in the bytes that it selects.
    let zero_like = !word >> 7 & EACH_BYTE;
    let long_like = zero_like & word >> 6;
    if long_like & long_like << 8 & long_like << 16 != 0 {
        return None;
    }
    let long_starts = long_like & !(long_like << 8);
    let long_ends = long_starts << 8;
    let singles = EACH_BYTE & !long_starts & !long_ends;
    let low_bits = (3 * singles) | (0x3c * (singles & zero_like)) | (0xff * long_ends);
    // A run that starts in the last byte has no end here and is left for the next word.
    let complete_starts = long_ends >> 8;
    // Lengths are stored minus one, so each run adds one in its first byte.
    let low_sum = sum_bytes((word & low_bits) + (singles | complete_starts));
    let high_sum = sum_bytes(word & (0x3f * complete_starts));
    let offset = cursor.offset + 8 - (long_starts >> 56) as usize;
    Some(Cursor { offset, index: cursor.index + 256 * high_sum + low_sum })
}

#[inline]
fn sum_bytes(word: u64) -> usize {
    const EACH_PAIR: u64 = u64::MAX / 0xffff;
    const LOW_BYTES: u64 = 0xff * EACH_PAIR;
    let pair_sums = (word & LOW_BYTES) + (word >> 8 & LOW_BYTES);
    (pair_sums.wrapping_mul(EACH_PAIR) >> 48) as usize
}

/// Finds the run that holds a register.
#[inline]
fn seek(body: &[u8], index: usize) -> Result<(Cursor, Run), Invalid> {
    let mut cursor = Cursor::default();
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        let (offset, passed) = unsafe { super::avx2::skip_blocks(body, index) };
        cursor = Cursor { offset, index: passed };
    }
    while let Some(next) = skip_word(body, cursor)
        && next.index <= index
    {
        cursor = next;
    }
    loop {
        let (start, run) = (cursor, cursor.read(body)?);
        if cursor.index > index {
            return Ok((start, run));
        }
    }
}

#[inline]
pub(super) fn get(body: &[u8], index: usize) -> Result<u8, Invalid> {
    seek(body, index).map(|(_, run)| run.rank)
}

/// Applies an update of at most [`RANK_MAX`] to a sketch, header included. Shortest runs stay
/// shortest.
pub(super) fn raise(sketch: &mut Vec<u8>, update: Update) -> Result<(), Invalid> {
    let (body, index) = (&sketch[HEADER_LEN..], usize::from(update.index));
    // Rewrites the runs that the register may join: the one before it, and all up to the next zero.
    let (start, _) = seek(body, index.saturating_sub(1))?;
    let (mut cursor, mut rewritten) = (start, Vec::new());
    let mut encoder = Encoder { out: &mut rewritten, pending: Run::default() };
    while cursor.index < REGISTERS {
        let (first, run) = (cursor.index, cursor.read(body)?);
        if (first..cursor.index).contains(&index) {
            encoder.push(Run { len: index - first, ..run });
            encoder.push(Run { len: 1, rank: run.rank.max(update.rank) });
            encoder.push(Run { len: cursor.index - index - 1, ..run });
        } else {
            encoder.push(run);
        }
        if run.rank == 0 && cursor.index > index + 1 {
            break;
        }
    }
    encoder.flush();
    sketch.splice(HEADER_LEN + start.offset..HEADER_LEN + cursor.offset, rewritten);
    Ok(())
}
