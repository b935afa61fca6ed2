//! Software prefetching, which lets several cache misses overlap.

/// The size of a cache line, in bytes.
const LINE: usize = 64;

/// Prefetches a cache line. It never faults, even for an invalid address.
#[inline(always)]
pub(crate) fn prefetch(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch reads nothing and cannot fault.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Like [`prefetch`], for a line that will be written. Another core's copy is invalidated now
/// instead of at the write.
#[inline(always)]
pub(crate) fn prefetch_for_write(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch changes no memory or register, and cannot fault.
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    prefetch(address);
}

/// The most lines to prefetch at once. A processor supports only a few outstanding requests.
const LINES_MAX: usize = 16;

/// Prefetches a slice, or the start of a long one. In a row, each element determines where the next
/// one begins, so a scan would otherwise wait for one cache line after another.
#[inline(always)]
pub(crate) fn prefetch_all<T>(slice: &[T]) {
    let start: *const u8 = slice.as_ptr().cast();
    let end = start.wrapping_add(size_of_val(slice));
    let line = |at: usize| start.wrapping_sub(start.addr() % LINE).wrapping_add(at * LINE);
    (0..LINES_MAX).map(line).take_while(|&line| line < end).for_each(prefetch);
}
