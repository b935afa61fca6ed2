//! Verifies a segment's file against its writer's record of what it must hold.

use crate::disk::DiskFile;
use crate::error::Fault;
use crate::position::Identity;
use crate::scan::SegmentScan;
use crate::segment::SegmentInfo;
use crate::tail::TailError;

const STEP_BYTES: u64 = 128 << 10;

/// A verification in progress. It fails with [`TailError::Damaged`] or [`TailError::Io`].
pub struct SegmentCheck<F> {
    scan: SegmentScan<F>,
    name: String,
    frames_left: u64,
    /// The offset at which the last frame must end.
    end: u64,
    is_sealed: bool,
}

impl<F: DiskFile> SegmentCheck<F> {
    /// Checks the file's size and header. A segment that `is_sealed` must have no further frame.
    pub fn new(
        file: F,
        identity: Identity,
        expected: &SegmentInfo,
        is_sealed: bool,
    ) -> Result<Self, TailError> {
        let failed = |source| TailError::Io { file: expected.name(), source };
        let damaged = |offset, fault| TailError::Damaged { file: expected.name(), offset, fault };
        let size = file.size().map_err(failed)?;
        if size < expected.bytes {
            return Err(damaged(size, Fault::Length));
        }
        let header = (identity, expected.number, expected.first_seq);
        let scan = SegmentScan::open_bounded(file, expected.bytes).map_err(failed)?.ok();
        let mut scan = scan
            .filter(|it| (it.identity(), it.number(), it.first_seq()) == header)
            .ok_or_else(|| damaged(0, Fault::SegmentHeader))?;
        scan.read_to(expected.bytes);
        let frames_left = expected.last_seq.0 + 1 - expected.first_seq.0;
        Ok(SegmentCheck {
            scan,
            name: expected.name(),
            frames_left,
            end: expected.bytes,
            is_sealed,
        })
    }

    /// The start of the last verified frame.
    pub fn offset(&self) -> u64 {
        self.scan.offset()
    }

    /// Checks the next frames. Returns whether all are verified.
    pub fn step(&mut self) -> Result<bool, TailError> {
        let until = self.offset() + STEP_BYTES;
        while self.frames_left > 0 && self.offset() < until {
            let file = || self.name.clone();
            let found = self.scan.advance();
            if let Err(fault) = found.map_err(|source| TailError::Io { file: file(), source })? {
                return Err(TailError::Damaged { file: file(), offset: self.offset(), fault });
            }
            self.frames_left -= 1;
        }
        // A full sync reuses names and numbers, so an older file's frames can be valid too.
        if self.frames_left == 0 && (self.scan.frame_end() != self.end || self.has_surplus()) {
            return Err(TailError::Damaged {
                file: self.name.clone(),
                offset: 0,
                fault: Fault::Replaced,
            });
        }
        Ok(self.frames_left == 0)
    }

    /// A copy from before the segment was cut has more frames, which recovery would read.
    fn has_surplus(&mut self) -> bool {
        self.is_sealed
            && self.scan.read_to_file_end().is_ok()
            && matches!(self.scan.advance(), Ok(Ok(())))
    }
}
