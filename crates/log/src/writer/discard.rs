//! Takes damaged segments out of a running log.

use std::io;

use super::upkeep::Step;
use super::{Upkeep, Writer};
use crate::damaged::set_damaged_aside;
use crate::disk::{Disk, DiskFile};
use crate::error::WriteError;
use crate::frame::FRAME_HEADER_BYTES;
use crate::note::Note;
use crate::position::FrameSeq;
use crate::segment::parse_segment_name;

impl<D: Disk> Writer<D> {
    /// The current segment, if frames still go to a file that was deleted, replaced or truncated.
    pub fn lost_segment(&self) -> Option<FrameSeq> {
        let current = self.current.as_ref()?;
        // A write after a truncation extends the file again, but not to its allocated size.
        let is_short = current.file.size().is_ok_and(|size| size < current.capacity);
        (is_short || current.file.is_unlinked()).then_some(current.info.first_seq)
    }

    /// The directory of the log.
    pub fn disk(&self) -> &D {
        &self.disk
    }

    /// Durably sets aside the files that are named like segments but are not part of this log, and
    /// returns their names. Recovery would refuse them, or read them in place of the log.
    pub fn set_strays_aside(&self) -> io::Result<Vec<String>> {
        let mut names = self.disk.list()?;
        let is_stray = |first| self.segments().all(|it| it.first_seq != first);
        names.retain(|name| parse_segment_name(name).is_some_and(is_stray));
        for name in &names {
            set_damaged_aside(&self.disk, name)?;
            self.disk.sync_dir()?;
        }
        Ok(names)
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
        let oldest = self.sealed.front().filter(|oldest| oldest.first_seq <= through)?;
        Some(self.upkeep(match is_damaged {
            true => Step::SetAside(oldest.name()),
            false => Step::Retire(oldest.clone(), None),
        }))
    }
}
