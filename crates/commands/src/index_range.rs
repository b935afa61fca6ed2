//! Resolves index ranges, such as the `start` and `stop` of LRANGE and ZRANGE.

/// A range of consecutive elements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Part {
    /// The index of the first element.
    pub(crate) start: u64,
    /// The number of elements.
    pub(crate) count: u64,
}

impl Part {
    /// The empty range.
    pub(crate) const NONE: Part = Part { start: 0, count: 0 };

    /// Resolves the inclusive range from `start` to `stop` among `len` elements. Negative indexes
    /// count from the end, so -1 is the last element.
    pub(crate) fn of(len: u64, start: i64, stop: i64) -> Part {
        let from_start = |index: i64| match index {
            0.. => Some(index.unsigned_abs()),
            _ => len.checked_sub(index.unsigned_abs()),
        };
        let start = from_start(start).unwrap_or(0);
        let Some(stop) = from_start(stop) else { return Part::NONE };
        if start > stop || start >= len {
            return Part::NONE;
        }
        Part { start, count: stop.min(len - 1) - start + 1 }
    }
}

/// Resolves an index that may be negative. Returns `None` if it is out of range.
pub(crate) fn element(len: u64, index: i64) -> Option<u64> {
    match index {
        0.. => Some(index.unsigned_abs()).filter(|&index| index < len),
        _ => len.checked_sub(index.unsigned_abs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_clamped_to_the_length() {
        for (start, stop, part) in [
            (0, -1, (0, 5)),
            (1, 2, (1, 2)),
            (-2, 100, (3, 2)),
            (-100, 0, (0, 1)),
            (3, 1, (0, 0)),
            (5, 9, (0, 0)),
            (0, -6, (0, 0)),
            (i64::MIN, i64::MAX, (0, 5)),
        ] {
            let (start, count) = (Part::of(5, start, stop), part);
            assert_eq!((start.start, start.count), count);
        }
        assert_eq!(Part::of(0, 0, -1), Part::NONE);
        assert_eq!((element(3, -3), element(3, -4), element(3, 3)), (Some(0), None, None));
    }
}
