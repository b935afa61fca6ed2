//! The allocator's size classes.

/// Rounds `len` up to the allocator's size class. As in jemalloc, classes are 16 bytes apart up to
/// 128, and then there are four per doubling. An overwrite within one class needs no new
/// allocation.
#[inline]
#[must_use]
pub fn size_class(len: usize) -> usize {
    if len <= 128 {
        return len.next_multiple_of(16);
    }
    let octave = (len - 1).ilog2();
    len.next_multiple_of(1 << (octave - 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_classes_match_the_allocator() {
        for (len, class) in [
            (1, 16),
            (93, 96),
            (97, 112),
            (129, 160),
            (160, 160),
            (161, 192),
            (257, 320),
            (1025, 1280),
        ] {
            assert_eq!(size_class(len), class, "{len}");
        }
    }
}
