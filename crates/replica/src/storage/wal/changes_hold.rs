//! Keeps log that slots and readers of the changes feed still have to read, up to a limit.
//!
//! The log thread enforces the limit for each position, so an abandoned slot cannot fill the disk,
//! and does not take the log away from other slots.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use trefoil_clock::Lsn;
use trefoil_log::{LogLayout, SegmentInfo};

use super::backup_hold::extra_segments;
use super::pin::{LogPin, Pins};
use super::queue::Extent;
use crate::sync::lock;

/// The positions after which the changes feed will read.
#[derive(Default)]
pub struct ChangesHold {
    slots: Mutex<Vec<Lsn>>,
    /// The slots have been where they are since this record, at the latest.
    moved_at: AtomicU64,
    readers: Pins,
    bytes_max: AtomicU64,
    layout: Mutex<Arc<LogLayout>>,
}

impl ChangesHold {
    pub(crate) fn set_slots(&self, positions: Vec<Lsn>, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Relaxed);
        *lock(&self.slots) = positions;
    }

    /// Like [`ChangesHold::set_slots`], for positions that the records up to `as_of` have stored.
    pub(crate) fn move_slots(&self, positions: Vec<Lsn>, bytes_max: u64, as_of: Lsn) {
        if *lock(&self.slots) != positions {
            self.moved_at.store(as_of.0, Relaxed);
        }
        self.set_slots(positions, bytes_max);
    }

    /// The record that must be durable before log is deleted. A power failure could otherwise take
    /// a slot back to log that is gone.
    pub(super) fn moved_at(&self) -> Lsn {
        Lsn(self.moved_at.load(Relaxed))
    }

    pub(super) fn on_truncated(&self, to: Lsn) {
        self.moved_at.fetch_min(to.0, Relaxed);
    }

    /// The oldest position of a running reader.
    pub(crate) fn oldest_reader(&self) -> Option<Lsn> {
        self.readers.lowest()
    }

    /// Keeps the records after `lsn` for a running reader.
    pub(crate) fn pin(&self, lsn: Lsn) -> LogPin {
        self.readers.add(lsn)
    }

    /// Lowers `needed_after` to the oldest position that the feed needs and that fits the limit.
    pub(super) fn apply<'s, I: Iterator<Item = &'s SegmentInfo>>(
        &self,
        needed_after: Lsn,
        segments: impl Fn() -> I,
    ) -> Lsn {
        let mut positions = self.readers.positions();
        positions.extend(lock(&self.slots).iter());
        oldest_within(positions, self.bytes_max.load(Relaxed), needed_after, segments)
    }

    /// The oldest position before `start` of a slot that fits the limit.
    pub(crate) fn oldest_slot_before(&self, start: Lsn) -> Option<Lsn> {
        let (slots, layout) = (lock(&self.slots).clone(), self.layout());
        let segments = || layout.segments.iter();
        Some(oldest_within(slots, self.bytes_max.load(Relaxed), start, segments))
            .filter(|oldest| *oldest < start)
    }

    /// Set by the log thread before it publishes an extent with other segments or truncations.
    pub(crate) fn set_layout(&self, layout: LogLayout) {
        *lock(&self.layout) = Arc::new(layout);
    }

    /// The log's segments and truncations. Read the log's extent first.
    pub(crate) fn layout(&self) -> Arc<LogLayout> {
        Arc::clone(&lock(&self.layout))
    }

    /// The bytes of log after a record. Within its segment, records count as equally long.
    pub(crate) fn bytes_after(&self, lsn: Lsn, extent: &Extent) -> u64 {
        let layout = self.layout();
        let last_record = |it: &SegmentInfo| it.ranges.iter().map(|range| range.last).max();
        let sealed = layout.segments.iter().filter(|it| it.first_seq < extent.end.segment);
        let sealed: Vec<_> = sealed.filter_map(|it| Some((last_record(it)?, it.bytes))).collect();
        let sealed_bytes: u64 = sealed.iter().map(|(_, bytes)| bytes).sum();
        let current_bytes = (extent.end_bytes - extent.floor_bytes).saturating_sub(sealed_bytes);
        let (mut before, mut total) = (extent.end.floor.oldest.0.saturating_sub(1), 0);
        for &(last, bytes) in sealed.iter().chain([&(extent.end.lsn, current_bytes)]) {
            let [all, after] = [before, before.max(lsn.0)].map(|it| last.0.saturating_sub(it));
            total += (u128::from(bytes) * u128::from(after) / u128::from(all.max(1))) as u64;
            before = last.0;
        }
        total
    }
}

/// The oldest of `needed_after` and those `positions` that keep at most `bytes_max` more log.
///
/// The segment in which a position lies does not count, because most of it may have been read.
/// So a slot is lost only if it really lags by more than the limit, however small that is.
fn oldest_within<'s, I: Iterator<Item = &'s SegmentInfo>>(
    positions: Vec<Lsn>,
    bytes_max: u64,
    needed_after: Lsn,
    segments: impl Fn() -> I,
) -> Lsn {
    let fits = |held: &Lsn| {
        let extra = extra_segments(*held, needed_after, segments()).skip(1);
        extra.map(|it| it.bytes).sum::<u64>() <= bytes_max
    };
    positions
        .into_iter()
        .filter(|held| *held < needed_after)
        .filter(fits)
        .fold(needed_after, Lsn::min)
}

#[cfg(test)]
mod tests {
    use trefoil_log::{FrameSeq, LsnRange, SegmentNo};

    use super::*;
    use crate::storage::data_dir::stream;

    /// The position after which log stays, of five segments with 10 records and 100 bytes each.
    fn retained_after(slots: &[u64], bytes_max: u64) -> u64 {
        let segments = [0, 1, 2, 3, 4].map(|at| SegmentInfo {
            number: SegmentNo(at),
            first_seq: FrameSeq(at),
            last_seq: FrameSeq(at),
            last_tag: None,
            bytes: 100,
            ranges: vec![LsnRange {
                stream: stream(),
                first: Lsn(at * 10 + 1),
                last: Lsn(at * 10 + 10),
            }],
        });
        let hold = ChangesHold::default();
        hold.set_slots(slots.iter().copied().map(Lsn).collect(), bytes_max);
        hold.apply(Lsn(42), || segments.iter()).0
    }

    #[test]
    fn a_slot_within_the_limit_keeps_its_segment_even_if_that_is_larger() {
        assert_eq!(retained_after(&[39], 50), 39);
        assert_eq!(retained_after(&[29], 150), 29);
    }

    #[test]
    fn slots_that_hold_nothing_back_cost_no_walk_of_the_segments() {
        let hold = ChangesHold::default();
        hold.set_slots(vec![Lsn(42), Lsn(50)], 100);
        let segments = || -> std::slice::Iter<'static, SegmentInfo> { panic!("walked") };
        assert_eq!(hold.apply(Lsn(42), segments), Lsn(42));
    }

    #[test]
    fn a_slot_beyond_the_limit_keeps_nothing_and_does_not_harm_the_others() {
        assert_eq!(retained_after(&[29], 50), 42);
        assert_eq!(retained_after(&[5, 25, 45], 150), 25);
        assert_eq!(retained_after(&[45], 150), 42);
    }
}
