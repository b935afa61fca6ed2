//! Takes damaged segments out of a running log.

use super::upkeep::Step;
use super::{Upkeep, Writer};
use crate::disk::{Disk, DiskFile};
use crate::error::WriteError;
use crate::frame::FRAME_HEADER_BYTES;
use crate::note::Note;
use crate::position::FrameSeq;

impl<D: Disk> Writer<D> {
    /// The current segment, if frames still go to a file that was deleted, replaced or truncated.
    pub fn lost_segment(&self) -> Option<FrameSeq> {
        let current = self.current.as_ref()?;
        let is_short = current.file.size().is_ok_and(|size| size < current.written_bytes);
        (is_short || current.file.is_unlinked()).then_some(current.info.first_seq)
    }

    /// Drops the spares that were deleted, replaced or truncated, and returns their names.
    pub fn drop_lost_spares(&mut self) -> Vec<String> {
        self.spares.drop_lost()
    }

    /// Starts a new segment with `note` as its first frame. Recovery would drop an empty segment.
    ///
    /// # Errors
    /// The call can be repeated.
    pub fn start_segment(&mut self, note: &Note) -> Result<FrameSeq, WriteError> {
        self.rotate(FRAME_HEADER_BYTES as u64)?;
        self.append_note(note)
    }

    /// Starts removing the oldest segment, whatever records it has, unless it begins after frame
    /// `through`. A damaged segment is set aside.
    pub fn start_discard(&mut self, through: FrameSeq, is_damaged: bool) -> Option<Upkeep<D>> {
        let name = self.sealed.front().filter(|oldest| oldest.first_seq <= through)?.name();
        Some(self.upkeep(if is_damaged { Step::SetAside(name) } else { Step::Retire(name, None) }))
    }
}
