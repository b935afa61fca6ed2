//! The loops in plain Rust. They are always inlined, so that a caller with more processor features
//! gets a copy that uses them.

#[inline(always)]
pub(super) fn count_ones(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let mut count = 0;
    for word in words {
        count += u64::from(u64::from_ne_bytes(*word).count_ones());
    }
    count + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

#[inline(always)]
pub(super) fn find_other(bytes: &[u8], skipped: u8) -> Option<usize> {
    let start = uniform_len::<256>(bytes, skipped);
    let start = start + uniform_len::<16>(&bytes[start..], skipped);
    bytes[start..].iter().position(|&byte| byte != skipped).map(|at| start + at)
}

/// The length of the leading blocks that consist of `skipped`. A block has no early exit, which
/// would keep the compiler from vectorizing it.
#[inline(always)]
fn uniform_len<const BLOCK: usize>(bytes: &[u8], skipped: u8) -> usize {
    let mut len = 0;
    for block in bytes.as_chunks::<BLOCK>().0 {
        if block.iter().fold(0, |other, byte| other | (byte ^ skipped)) != 0 {
            break;
        }
        len += BLOCK;
    }
    len
}

#[inline(always)]
pub(super) fn combine(target: &mut [u8], other: &[u8], operation: impl Fn(u8, u8) -> u8) {
    for (byte, other) in target.iter_mut().zip(other) {
        *byte = operation(*byte, *other);
    }
}

#[inline(always)]
pub(super) fn merge_packed(ranks: &mut [u8], packed: &[u8]) {
    const GROUPS: usize = 32;
    let mut unpacked = [[0; 8]; GROUPS];
    for (ranks, groups) in ranks.chunks_mut(8 * GROUPS).zip(packed.as_chunks().0.chunks(GROUPS)) {
        for (ranks, group) in unpacked.iter_mut().zip(groups) {
            *ranks = unpack_registers(group);
        }
        combine(ranks, unpacked.as_flattened(), u8::max);
    }
}

/// The steps between eight packed registers and eight bytes: the bits that stay in place, and the
/// distance by which the others move.
const STEPS: [(u64, u32); 3] = [(0xff_ffff, 8), (0xfff_0000_0fff, 4), (0x3f_003f_003f_003f, 2)];

#[inline(always)]
fn unpack_registers(group: &[u8; 6]) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes[..6].copy_from_slice(group);
    let spread = |word: u64, &(stay, by): &(u64, u32)| (word & stay) | (word & !stay) << by;
    STEPS.iter().fold(u64::from_le_bytes(bytes), spread).to_le_bytes()
}

/// Packs eight ranks below 64 into six bits each, least significant first.
#[inline(always)]
pub(crate) fn pack_registers(ranks: [u8; 8]) -> [u8; 6] {
    let gather = |word: u64, &(stay, by): &(u64, u32)| (word & stay) | (word & !stay) >> by;
    let [group @ .., _, _] = STEPS.iter().rfold(u64::from_le_bytes(ranks), gather).to_le_bytes();
    group
}

#[inline(always)]
pub(super) fn histogram(ranks: &[u8]) -> [u32; 64] {
    // Neighbours often have equal ranks. Separate counters keep their increments independent.
    let mut lanes = [[0; 64]; 8];
    let (groups, rest) = ranks.as_chunks::<8>();
    for group in groups {
        for (lane, rank) in lanes.iter_mut().zip(group) {
            lane[usize::from(rank % 64)] += 1;
        }
    }
    rest.iter().for_each(|rank| lanes[0][usize::from(rank % 64)] += 1);
    std::array::from_fn(|rank| lanes.iter().map(|lane| lane[rank]).sum())
}
