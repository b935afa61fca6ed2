//! Verifies a segment's file against its writer's record of what it must hold.

use crate::disk::{DiskFile, read_full_at};
use crate::error::{Fault, TailError};
use crate::frame::{FRAME_HEADER_BYTES, FrameHeader, FrameMix, checksum_holds};
use crate::position::Identity;
use crate::scan::SegmentScan;
use crate::segment::{SEGMENT_HEADER_BYTES, SegmentHeader, SegmentInfo};

const STEP_BYTES: u64 = 128 << 10;

/// Checks a segment's size, header and last frame header. That finds a file that was truncated, or
/// replaced by another version. A segment that `is_sealed` must have no further frame.
pub fn check_segment_ends(
    file: &impl DiskFile,
    identity: Identity,
    expected: &SegmentInfo,
    is_sealed: bool,
) -> Result<(), TailError> {
    let failed = |source| TailError::Io { file: expected.name(), source };
    let damaged = |offset, fault| Err(TailError::Damaged { file: expected.name(), offset, fault });
    let size = file.size().map_err(failed)?;
    if size < expected.bytes {
        return damaged(size, Fault::Length);
    }
    let mut bytes = [0; SEGMENT_HEADER_BYTES];
    read_full_at(file, &mut bytes, 0).map_err(failed)?;
    let header =
        SegmentHeader::decode(&bytes).ok().map(|it| (it.identity, it.number, it.first_seq));
    if header != Some((identity, expected.number, expected.first_seq)) {
        return damaged(0, Fault::SegmentHeader);
    }
    let frame_header = |offset| {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        read_full_at(file, &mut bytes, offset).map(|_| bytes)
    };
    if let Some(tag) = expected.last_tag
        && !frame_header(tag.offset).map_err(failed)?.starts_with(&tag.checksum)
    {
        return damaged(tag.offset, Fault::Replaced);
    }
    // The space after the frames may be unreadable, which does no harm.
    let has_next_frame = || {
        let next = FrameHeader::decode(&frame_header(expected.bytes).ok()?)?;
        let fits = expected.bytes + next.frame_bytes() <= size;
        let length = (fits && next.seq == expected.last_seq.next()).then(|| next.frame_bytes())?;
        let mut frame = vec![0; length as usize];
        read_full_at(file, &mut frame, expected.bytes).ok()?;
        Some(checksum_holds(&frame, FrameMix::new(identity, expected.number)))
    };
    if is_sealed && has_next_frame() == Some(true) {
        return damaged(expected.bytes, Fault::Replaced);
    }
    Ok(())
}

/// A verification in progress. It fails with [`TailError::Damaged`] or [`TailError::Io`].
pub struct SegmentCheck<F> {
    scan: SegmentScan<F>,
    name: String,
    frames_left: u64,
    /// The offset at which the last frame must end.
    end: u64,
}

impl<F: DiskFile> SegmentCheck<F> {
    /// Starts with [`check_segment_ends`].
    pub fn new(
        file: F,
        identity: Identity,
        expected: &SegmentInfo,
        is_sealed: bool,
    ) -> Result<Self, TailError> {
        check_segment_ends(&file, identity, expected, is_sealed)?;
        let (name, fault) = (expected.name(), Fault::SegmentHeader);
        let mut scan = match SegmentScan::open_bounded(file, expected.bytes) {
            Ok(Ok(scan)) => scan,
            Ok(Err(_)) => return Err(TailError::Damaged { file: name, offset: 0, fault }),
            Err(source) => return Err(TailError::Io { file: name, source }),
        };
        scan.read_to(expected.bytes);
        let frames_left = expected.last_seq.0 + 1 - expected.first_seq.0;
        Ok(SegmentCheck { scan, name, frames_left, end: expected.bytes })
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
        if self.frames_left == 0 && self.scan.frame_end() != self.end {
            return Err(TailError::Damaged {
                file: self.name.clone(),
                offset: 0,
                fault: Fault::Replaced,
            });
        }
        Ok(self.frames_left == 0)
    }
}
