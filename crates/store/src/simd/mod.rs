//! Loops over bitmaps and HyperLogLog registers that use vector instructions.
//!
//! Each function uses AVX2 if the processor has it. Otherwise it runs portable code, which the
//! compiler vectorizes for the target's baseline: SSE2 or NEON. Both return the same results, so
//! replicas on different processors stay equal.

#[cfg(target_arch = "x86_64")]
pub(crate) mod avx2;
mod portable;
#[cfg(test)]
mod tests;

pub(crate) use portable::pack_registers;

/// Calls the fastest version of a function that this processor can run.
macro_rules! dispatch {
    ($name:ident($($arg:ident),*)) => {{
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
            // SAFETY: the processor has every feature that the module enables.
            return unsafe { avx2::$name($($arg),*) };
        }
        portable::$name($($arg),*)
    }};
}

/// Counts the bits that are set.
#[must_use]
pub fn count_ones(bytes: &[u8]) -> u64 {
    dispatch!(count_ones(bytes))
}

/// Returns the offset of the first byte that differs from `skipped`.
#[must_use]
pub fn find_other(bytes: &[u8], skipped: u8) -> Option<usize> {
    dispatch!(find_other(bytes, skipped))
}

/// Replaces each byte of `target` with `operation` of it and the corresponding byte of `other`, up
/// to the end of the shorter slice.
pub fn combine(target: &mut [u8], other: &[u8], operation: impl Fn(u8, u8) -> u8) {
    dispatch!(combine(target, other, operation));
}

/// Raises each of `ranks` to its register in `packed`, which has six bits for each, least
/// significant first.
///
/// # Panics
/// Unless both hold the same number of registers, which is a multiple of eight.
pub(crate) fn merge_packed(ranks: &mut [u8], packed: &[u8]) {
    assert!(ranks.len().is_multiple_of(8) && ranks.len() / 8 * 6 == packed.len());
    dispatch!(merge_packed(ranks, packed));
}

/// Counts the registers of each rank. All ranks must be below 64.
pub(crate) fn histogram(ranks: &[u8]) -> [u32; 64] {
    dispatch!(histogram(ranks))
}
