//! The byte offsets of recent records, which give the size of the log after a position.
//!
//! Records differ too much in size to derive that from their number.

use std::collections::VecDeque;

use trefoil_clock::Lsn;

/// Two neighboring samples are less than this apart, or enclose a single write to the log.
const STEP_BYTES: u64 = 64 << 10;
/// These cover at least the last 256 MiB.
const SAMPLES_MAX: usize = 8_192;

/// A record, and the byte offset at which it ends.
type Sample = (Lsn, u64);

/// Samples of the log's end as it has grown.
#[derive(Default)]
pub(super) struct Offsets {
    /// Oldest first. The last one is the current end.
    samples: VecDeque<Sample>,
    /// Whether the last sample stays when the log grows a little.
    is_last_kept: bool,
}

impl Offsets {
    /// Notes the log's new end. `floor_bytes` is the offset of its first retained record.
    pub(super) fn note(&mut self, lsn: Lsn, end_bytes: u64, floor_bytes: u64) {
        while self.samples.pop_back_if(|last| last.0 > lsn || last.1 > end_bytes).is_some() {}
        while self.samples.pop_front_if(|first| first.1 <= floor_bytes).is_some() {}
        let is_new_step =
            self.samples.back().is_none_or(|last| last.1 / STEP_BYTES != end_bytes / STEP_BYTES);
        if !is_new_step && !self.is_last_kept {
            self.samples.pop_back();
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((lsn, end_bytes));
        self.is_last_kept = is_new_step;
    }

    /// The bytes of log after a record, unless it is older than all samples.
    pub(super) fn bytes_after(&self, lsn: Lsn) -> Option<u64> {
        let next = self.samples.partition_point(|sample| sample.0 <= lsn);
        let (before, end) = (self.samples.get(next.checked_sub(1)?)?, self.samples.back()?);
        let Some(after) = self.samples.get(next) else { return Some(0) };
        let (unread, records) = (after.0.0 - lsn.0, after.0.0 - before.0.0);
        let share = u128::from(after.1 - before.1) * u128::from(unread) / u128::from(records);
        Some(end.1 - after.1 + share as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: u64 = 2 << 20;

    /// The offsets after records of these sizes were written one by one.
    fn written(sizes: impl IntoIterator<Item = u64>) -> Offsets {
        let (mut offsets, mut end) = (Offsets::default(), 1);
        offsets.note(Lsn::ZERO, end, 0);
        for (lsn, size) in (1..).zip(sizes) {
            end += size;
            offsets.note(Lsn(lsn), end, 0);
        }
        offsets
    }

    #[test]
    fn a_large_record_counts_only_for_the_positions_before_it() {
        let offsets = written([10, 10, 10, LARGE, 10, 10]);
        let after = [0, 2, 3, 4, 5, 6, 7].map(|lsn| offsets.bytes_after(Lsn(lsn)));
        assert_eq!(after, [LARGE + 50, LARGE + 30, LARGE + 20, 20, 10, 0, 0].map(Some));
    }

    #[test]
    fn old_samples_are_forgotten() {
        let offsets = written([LARGE; 10_000]);
        assert_eq!(offsets.samples.len(), SAMPLES_MAX);
        assert_eq!(offsets.bytes_after(Lsn(1)), None);
        assert_eq!(offsets.bytes_after(Lsn(9_000)), Some(1_000 * LARGE));
    }

    #[test]
    fn samples_of_truncated_or_replaced_log_do_not_count() {
        let mut offsets = written([LARGE; 4]);
        offsets.note(Lsn(2), 4 * LARGE + 100, 0);
        offsets.note(Lsn(3), 4 * LARGE + 110, 0);
        assert_eq!([2, 3].map(|lsn| offsets.bytes_after(Lsn(lsn))), [Some(10), Some(0)]);
        offsets.note(Lsn(50), 5 * LARGE, 4 * LARGE + 110);
        assert_eq!([49, 50].map(|lsn| offsets.bytes_after(Lsn(lsn))), [None, Some(0)]);
    }
}
