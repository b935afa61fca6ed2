//! Keeps log that slots and readers of the changes feed still have to read, up to a limit.
//!
//! The log thread enforces the limit for each position, so an abandoned slot cannot fill the disk,
//! and does not take the log away from other slots.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use trefoil_clock::Lsn;
use trefoil_log::SegmentInfo;

use super::backup_hold::oldest_within;
use super::pin::{LogPin, Pins};
use super::queue::Extent;
use crate::sync::lock;

/// The positions after which the changes feed will read.
#[derive(Default)]
pub struct ChangesHold {
    slots: Mutex<Vec<Lsn>>,
    readers: Pins,
    bytes_max: AtomicU64,
    /// The last record and the size of each segment before the current one, oldest first.
    sealed: Mutex<Vec<(Lsn, u64)>>,
}

impl ChangesHold {
    pub(crate) fn set_slots(&self, positions: Vec<Lsn>, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Relaxed);
        *lock(&self.slots) = positions;
    }

    /// The oldest position of a slot that is not lost.
    #[must_use]
    pub fn oldest_slot(&self) -> Option<Lsn> {
        lock(&self.slots).iter().copied().min()
    }

    /// The oldest position of such a slot or of a running reader.
    pub(crate) fn oldest(&self) -> Option<Lsn> {
        self.oldest_slot().into_iter().chain(self.readers.lowest()).min()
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

    /// Notes the sizes of the log's segments, of which the last is still growing.
    pub(super) fn set_segments<'s>(&self, segments: impl Iterator<Item = &'s SegmentInfo>) {
        let last_record = |it: &SegmentInfo| it.ranges.iter().map(|range| range.last).max();
        let mut all: Vec<_> = segments.map(|it| (last_record(it), it.bytes)).collect();
        all.pop();
        *lock(&self.sealed) =
            all.into_iter().filter_map(|(last, bytes)| Some((last?, bytes))).collect();
    }

    /// The bytes of log after a record. Within its segment, records count as equally long.
    pub(crate) fn bytes_after(&self, lsn: Lsn, extent: &Extent) -> u64 {
        let sealed = lock(&self.sealed);
        let sealed_bytes: u64 = sealed.iter().map(|(_, bytes)| bytes).sum();
        let current_bytes = (extent.end_bytes - extent.floor_bytes).saturating_sub(sealed_bytes);
        let (mut before, mut total) = (extent.end.floor.lsn.0.saturating_sub(1), 0);
        for &(last, bytes) in sealed.iter().chain([&(extent.end.lsn, current_bytes)]) {
            let [all, after] = [before, before.max(lsn.0)].map(|it| last.0.saturating_sub(it));
            total += (u128::from(bytes) * u128::from(after) / u128::from(all.max(1))) as u64;
            before = last.0;
        }
        total
    }
}
