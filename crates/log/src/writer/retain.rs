//! Retention: removes or recycles segments that are no longer needed.

use super::{Upkeep, Writer};
use crate::disk::Disk;
use crate::error::WriteError;
use crate::position::Positions;
use crate::segment::SegmentInfo;

/// The result of [`Writer::retain`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retained {
    /// The number of segments removed.
    pub removed: u64,
    /// The number of segments kept for reuse.
    pub recycled: u64,
}

impl<D: Disk> Writer<D> {
    /// Removes or recycles the oldest segments, stopping at the first one that has unsynced frames
    /// or a record after `needed_after`. All records of a stream without an entry in `needed_after`
    /// are kept.
    ///
    /// Each step is durable before the next, so a crash never leaves a hole in the log.
    ///
    /// # Errors
    /// Segments that could not be removed remain, and the next call retries them. The exception is
    /// [`WriteError::SyncFailed`], which is final.
    pub fn retain(&mut self, needed_after: &Positions) -> Result<Retained, WriteError> {
        let mut retained = Retained::default();
        while let Some(upkeep) = self.start_retire(needed_after)? {
            let Retained { removed, recycled } = self.finish_upkeep(upkeep.run())?;
            retained.removed += removed;
            retained.recycled += recycled;
        }
        Ok(retained)
    }

    /// Starts the next step of [`Writer::retain`], unless the oldest segment has to stay.
    pub fn start_retire(
        &mut self,
        needed_after: &Positions,
    ) -> Result<Option<Upkeep<D>>, WriteError> {
        self.check_running()?;
        let Some(oldest) = self.retirable(needed_after) else { return Ok(None) };
        let ready_max = if self.is_busy() { self.options.recycled_max } else { 0 };
        let step = self.spares.start_retire(oldest.clone(), ready_max);
        Ok(Some(self.upkeep(step)))
    }

    /// The oldest segment, if it is synced and has no record after `needed_after`.
    pub fn retirable(&self, needed_after: &Positions) -> Option<&SegmentInfo> {
        let oldest = self.sealed.front()?;
        (oldest.last_seq <= self.durable && !is_needed(oldest, needed_after)).then_some(oldest)
    }
}

fn is_needed(segment: &SegmentInfo, needed_after: &Positions) -> bool {
    segment.ranges.iter().any(|range| range.last > needed_after.get(range.stream))
}
