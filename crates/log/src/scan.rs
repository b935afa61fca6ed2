//! Reads frames in order across segments, in bounded memory. Recovery, verification, repair and
//! `log show` share this code.
//!
//! A scan stops at the first position that has no valid frame with the expected sequence number. It
//! changes nothing, and leaves it to `tail_check.rs` to tell a torn tail from corruption.
//!
//! Invariants:
//! * A scan yields frames with consecutive sequence numbers, and records with consecutive LSNs per
//!   stream.
//! * At most one frame or one read window (256 KiB) is in memory, whichever is larger.

mod segment_scan;
mod tally;

use std::io;

pub(crate) use self::segment_scan::{SegmentScan, find_frames, find_mix, find_number};
pub use self::tally::Tally;
use crate::disk::{Disk, read_full_at};
use crate::error::{Fault, ScanError};
use crate::frame::{Frame, FrameBody};
use crate::position::{FrameSeq, Identity, Positions};
use crate::segment::{
    HeaderError, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentInfo, parse_segment_name,
};

/// A segment file from the directory listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SegmentFile {
    pub(crate) name: String,
    pub(crate) first_seq: FrameSeq,
}

/// The position at which a scan stopped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Stop {
    /// Index into the scan's files; `None` if there is no file.
    pub(crate) file: Option<usize>,
    /// The byte offset in that file.
    pub(crate) offset: u64,
    /// The sequence number of the frame that is missing there.
    pub(crate) expected: FrameSeq,
    /// Why it could not be read.
    pub(crate) fault: Fault,
}

/// Iterates over the frames of a log. Each frame is borrowed until the next call.
pub struct LogScan<D: Disk> {
    disk: D,
    files: Vec<SegmentFile>,
    current: Option<SegmentScan<D::File>>,
    /// Index of the current segment; meaningless before the first.
    index: usize,
    identity: Option<Identity>,
    tally: Tally,
    stop: Option<Stop>,
}

impl<D: Disk> LogScan<D> {
    /// Starts a scan at the first frame, accepting the log of any node.
    pub fn open(disk: &D) -> io::Result<LogScan<D>> {
        LogScan::start(disk, Tally::starting_anywhere())
    }

    /// Starts a scan that fails if any record after `from` is missing.
    pub(crate) fn open_after(disk: &D, from: &Positions) -> io::Result<LogScan<D>> {
        LogScan::start(disk, Tally::starting_after(from))
    }

    fn start(disk: &D, tally: Tally) -> io::Result<LogScan<D>> {
        let files = list_segments(disk)?;
        let disk = disk.clone();
        Ok(LogScan { disk, files, current: None, index: 0, identity: None, tally, stop: None })
    }

    /// Returns the next frame, or `None` at the end of the valid frames.
    #[allow(clippy::should_implement_trait, reason = "the frame borrows from the scan")]
    pub fn next(&mut self) -> Result<Option<Frame<'_>>, ScanError> {
        if self.stop.is_some() {
            return Ok(None);
        }
        loop {
            let Some(current) = &mut self.current else {
                if !self.enter(0)? {
                    return Ok(None);
                }
                continue;
            };
            let name = &self.files[self.index].name;
            match current.advance().map_err(|source| ScanError::read(name, source))? {
                Ok(()) => break,
                Err(fault) => {
                    let offset = current.offset();
                    if !self.follow(offset, fault)? {
                        return Ok(None);
                    }
                }
            }
        }
        self.take_frame()
    }

    /// Called when the current segment has no further frame. Moves to the next segment if it starts
    /// with the expected frame, and stops the scan otherwise.
    fn follow(&mut self, offset: u64, fault: Fault) -> Result<bool, ScanError> {
        let next = self.index + 1;
        let continues =
            self.files.get(next).is_some_and(|file| file.first_seq == self.tally.last_seq().next());
        if continues {
            return self.enter(next);
        }
        self.halt(Some(self.index), offset, fault);
        Ok(false)
    }

    /// Opens segment `index`; `false` if there is none or its header cannot be read.
    fn enter(&mut self, index: usize) -> Result<bool, ScanError> {
        let Some(file) = self.files.get(index).cloned() else {
            self.halt(None, 0, Fault::Absent);
            return Ok(false);
        };
        if index == 0 {
            self.tally.start_at(file.first_seq);
        }
        self.index = index;
        let opened = self.disk.open(&file.name).and_then(SegmentScan::open);
        let opened = opened.map_err(|source| ScanError::read(&file.name, source))?;
        match opened.and_then(|scan| {
            if scan.first_seq() == file.first_seq { Ok(scan) } else { Err(HeaderError::Damaged) }
        }) {
            Ok(scan) => {
                self.check_identity(&file.name, scan.identity())?;
                self.tally.enter(SegmentInfo::empty(scan.number(), file.first_seq));
                self.current = Some(scan);
                Ok(true)
            }
            Err(HeaderError::Damaged) => {
                self.halt(Some(index), 0, Fault::SegmentHeader);
                Ok(false)
            }
            Err(HeaderError::Version { version }) => {
                Err(ScanError::Version { file: file.name, version })
            }
        }
    }

    fn check_identity(&mut self, file: &str, found: Identity) -> Result<(), ScanError> {
        match self.identity {
            Some(identity) if identity != found => {
                Err(ScanError::Foreign { file: file.to_owned(), found, expected: identity })
            }
            _ => {
                self.identity = Some(found);
                Ok(())
            }
        }
    }

    /// Decodes the segment scan's current frame and adds it to the tally.
    fn take_frame(&mut self) -> Result<Option<Frame<'_>>, ScanError> {
        let current = self.current.as_ref().expect("a frame was found in an open segment");
        let offset = current.offset();
        let frame = current.frame();
        let counted = match &frame {
            Some(frame) => self.tally.count(frame, current.tag())?,
            None => Err(Fault::Body),
        };
        if let Err(fault) = counted {
            let expected = self.tally.last_seq().next();
            self.stop = Some(Stop { file: Some(self.index), offset, expected, fault });
            return Ok(None);
        }
        Ok(frame)
    }

    fn halt(&mut self, file: Option<usize>, offset: u64, fault: Fault) {
        let expected = self.tally.last_seq().next();
        self.stop = Some(Stop { file, offset, expected, fault });
    }

    /// Requires the log to belong to `identity`. Call it before reading the first frame.
    pub(crate) fn expect_identity(&mut self, identity: Identity) {
        self.identity = Some(identity);
    }

    /// The log's owner, if known.
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// A summary of the frames read so far.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    pub(crate) fn files(&self) -> &[SegmentFile] {
        &self.files
    }

    /// Reads all remaining frames and returns the position at which they end.
    pub(crate) fn drain(&mut self) -> Result<Stop, ScanError> {
        while self.next()?.is_some() {}
        Ok(self.stopped())
    }

    pub(crate) fn stopped(&self) -> Stop {
        self.stop.clone().expect("the scan has ended")
    }

    /// The name of the current segment's file.
    pub(crate) fn file_name(&self) -> &str {
        self.files.get(self.index).map_or(".", |file| &file.name)
    }

    pub(crate) fn into_tally(self) -> Tally {
        self.tally
    }
}

/// Whether the frame is a note, or has a run that ends above `from`.
pub(crate) fn is_needed(frame: &Frame<'_>, from: &Positions) -> bool {
    match &frame.body {
        FrameBody::Note(_) => true,
        FrameBody::Runs(runs) => {
            runs.iter().any(|run| run.header.last_lsn() > from.get(run.header.stream()))
        }
    }
}

/// Lists the segments, sorted by first frame.
pub(crate) fn list_segments<D: Disk>(disk: &D) -> io::Result<Vec<SegmentFile>> {
    let names = disk.list()?;
    let parse =
        |name: String| parse_segment_name(&name).map(|first_seq| SegmentFile { name, first_seq });
    let mut files: Vec<SegmentFile> = names.into_iter().filter_map(parse).collect();
    files.sort_unstable_by_key(|file| file.first_seq);
    Ok(files)
}

/// Reads a segment's header.
pub(crate) fn read_header<D: Disk>(
    disk: &D,
    name: &str,
) -> io::Result<Result<SegmentHeader, HeaderError>> {
    let mut bytes = [0; SEGMENT_HEADER_BYTES];
    let count = read_full_at(&disk.open(name)?, &mut bytes, 0)?;
    Ok(SegmentHeader::decode(&bytes[..count]))
}
