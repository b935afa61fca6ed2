//! The dense encoding: six bits for each register, least significant bit first.

use super::{RANK_MAX, REGISTERS, Update};
use crate::simd::pack_registers;

const BITS: usize = 6;
/// Length in bytes. Every `body` in this file has it.
pub(super) const LEN: usize = REGISTERS * BITS / 8;

/// Loads a group of eight registers.
#[inline]
fn load(group: &[u8; BITS]) -> u64 {
    let mut bytes = [0; 8];
    bytes[..BITS].copy_from_slice(group);
    u64::from_le_bytes(bytes)
}

#[inline]
pub(super) fn get(body: &[u8], index: usize) -> u8 {
    (load(&body.as_chunks().0[index / 8]) >> (index % 8 * BITS)) as u8 & RANK_MAX
}

pub(super) fn raise(body: &mut [u8], update: Update) {
    let index = usize::from(update.index);
    let increase = update.rank.saturating_sub(get(body, index));
    let group = &mut body.as_chunks_mut().0[index / 8];
    let word = load(group) + (u64::from(increase) << (index % 8 * BITS));
    group.copy_from_slice(&word.to_le_bytes()[..BITS]);
}

/// Whether more than `limit` registers are non-zero.
pub(super) fn has_more_set_than(body: &[u8], limit: usize) -> bool {
    const LOWEST_BITS: u64 = 0o01_01_01_01_01_01_01_01;
    let mut count = 0;
    body.as_chunks().0.iter().map(load).any(|word| {
        let halves = word | word >> 3;
        count += ((halves | halves >> 1 | halves >> 2) & LOWEST_BITS).count_ones() as usize;
        count > limit
    })
}

pub(super) fn encode(ranks: &[u8; REGISTERS], out: &mut Vec<u8>) {
    out.reserve_exact(LEN);
    for &group in ranks.as_chunks().0 {
        out.extend_from_slice(&pack_registers(group));
    }
}
