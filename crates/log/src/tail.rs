//! Reads a stream's records from the segments while the writer appends to them. A leader uses this
//! to feed its followers, however far they lag.
//!
//! The reader reads only bytes that are known to be written. It never touches the last segment's
//! unused space, and the newest frames cost one read of exactly their size. It validates frames as
//! recovery does, and changes nothing.
//!
//! Invariants:
//! * Runs are delivered in log order, with consecutive LSNs from the requested position.
//! * Once a Truncate note is written, the records that it voids are not delivered. A reader that
//!   has already delivered some of them fails with [`TailError::Gone`].
//! * The reader detects a segment that is removed or recycled while it is open, and never returns
//!   its new contents.

use std::io;

use trefoil_clock::Lsn;

use crate::disk::Disk;
use crate::error::{Fault, TailError};
use crate::frame::{Frame, FrameBody, RUN_PREFIX_BYTES};
use crate::note::Note;
use crate::position::{FrameSeq, Identity, Stream};
use crate::run::{Run, RunHeader};
use crate::scan::{SegmentScan, list_segments, read_header};
use crate::segment::segment_name;
use crate::writer::WrittenEnd;

/// The limit on the frame bytes that one call scans, so that finding a lagging follower's position
/// is spread over several calls.
const SCAN_BYTES_MAX: u64 = 16 << 20;

/// The result of one call of [`TailReader::read`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TailRead {
    /// The number of runs delivered.
    pub runs: u64,
    /// Their total size, including headers.
    pub bytes: u64,
    /// Whether a limit ended the call, so that another call with the same arguments may deliver
    /// more.
    pub more: bool,
}

/// The segments that [`TailReader::rewind`] has not visited yet.
#[derive(Debug)]
pub struct Rewind {
    /// Their first frames, oldest first.
    segments: Vec<FrameSeq>,
    /// The frame after the last of them.
    continued: FrameSeq,
}

/// Reads one stream's records after a position. Call [`TailReader::seek`] first.
pub struct TailReader<D: Disk> {
    disk: D,
    identity: Identity,
    stream: Stream,
    /// The last record that was delivered, or that the caller already has.
    after: Lsn,
    /// The current frame, or the next one to read.
    next: FrameSeq,
    /// The open segment. If it is `None`, the next frame starts a segment.
    place: Option<Place<D::File>>,
}

struct Place<F> {
    scan: SegmentScan<F>,
    /// Whether the writer is known to have moved on to a later segment.
    sealed: bool,
    /// Whether the scan is on a frame that may have more records to deliver.
    on_frame: bool,
}

impl<D: Disk> TailReader<D> {
    /// Creates a reader that is positioned before the log's first frame, with no segment open.
    pub fn new(disk: D, identity: Identity, stream: Stream) -> TailReader<D> {
        TailReader { disk, identity, stream, after: Lsn::ZERO, next: FrameSeq(1), place: None }
    }

    /// The last record that was delivered, or the position of the last seek.
    pub fn after(&self) -> Lsn {
        self.after
    }

    /// Positions the reader to deliver the records after `after`. Seeking to the end of the log, as
    /// for a follower that has caught up, reads almost nothing, and seeking near the end reads
    /// little. Otherwise it reads the start of each segment, newest first.
    ///
    /// # Errors
    /// The reader has no position afterwards. Seek again before reading.
    pub fn seek(&mut self, written: &WrittenEnd, after: Lsn) -> Result<(), TailError> {
        (self.after, self.place, self.next) = (after, None, FrameSeq::default());
        if after > written.lsn {
            return Err(TailError::Ahead { after, end: written.lsn });
        }
        if after.next() < written.floor.lsn {
            return Err(TailError::Gone { after });
        }
        if after == written.lsn {
            return self.seek_end(written);
        }
        if let Some(near) = written.waypoints.before(after, written.floor.truncate_frame)
            && self.enter(written, near.segment).is_ok()
        {
            let place = self.place.as_mut().expect("a segment was entered");
            place.scan.skip_to(near.bytes, near.next);
            self.next = near.next;
            return Ok(());
        }
        let mut rewind = self.begin_rewind(written)?;
        while self.previous_segment(written, &mut rewind)?.base_lsn > after.next() {}
        Ok(())
    }

    /// Lists the segments for a walk from the end of the log back to its latest truncation.
    ///
    /// # Errors
    /// The directory can't be read.
    pub fn begin_rewind(&self, written: &WrittenEnd) -> Result<Rewind, TailError> {
        let files = list_segments(&self.disk).map_err(|source| read_error(".", source))?;
        let mut segments: Vec<FrameSeq> = files.iter().map(|file| file.first_seq).collect();
        segments.retain(|first| *first <= written.seq);
        let truncated = segments.iter().rposition(|first| *first <= written.floor.truncate_frame);
        segments.drain(..truncated.unwrap_or(0));
        Ok(Rewind { segments, continued: written.seq.next() })
    }

    /// Positions the reader at the start of the newest segment that `rewind` has not visited, and
    /// that has records of the stream. The cost does not depend on the number of segments.
    ///
    /// # Errors
    /// As for [`TailReader::seek`]. [`TailError::Gone`] means that no such segment is left.
    pub fn rewind(&mut self, written: &WrittenEnd, rewind: &mut Rewind) -> Result<(), TailError> {
        self.after = Lsn::ZERO;
        let first = self.previous_segment(written, rewind)?;
        self.after = Lsn(first.base_lsn.0 - 1);
        Ok(())
    }

    /// Moves to the first run of the next segment of `rewind` that has one, and returns its header.
    fn previous_segment(
        &mut self,
        written: &WrittenEnd,
        rewind: &mut Rewind,
    ) -> Result<RunHeader, TailError> {
        self.place = None;
        while let Some(segment) = rewind.segments.pop() {
            let continued = std::mem::replace(&mut rewind.continued, segment);
            if let Some(first) = self.first_run(written, segment, continued)? {
                return Ok(first);
            }
        }
        (self.place, self.next) = (None, FrameSeq::default());
        Err(TailError::Gone { after: self.after })
    }

    fn seek_end(&mut self, written: &WrittenEnd) -> Result<(), TailError> {
        // An empty segment need not exist yet. It will be named after its first frame.
        if written.segment <= written.seq {
            self.enter(written, written.segment)?;
            let place = self.place.as_mut().expect("a segment was entered");
            place.scan.skip_to(written.bytes, written.seq.next());
        }
        self.next = written.seq.next();
        Ok(())
    }

    /// Opens a segment, moves to its first frame that has records of the stream and follows the
    /// latest truncation, and returns the header of the first such run. `continued` is the frame
    /// after the segment's last one.
    fn first_run(
        &mut self,
        written: &WrittenEnd,
        segment: FrameSeq,
        continued: FrameSeq,
    ) -> Result<Option<RunHeader>, TailError> {
        self.next = segment;
        self.enter(written, segment)?;
        while self.next < continued {
            if let Err(fault) = self.advance(written)? {
                return Err(self.lost(fault));
            }
            if let FrameBody::Runs(runs) = self.frame()?.body
                && self.next > written.floor.truncate_frame
            {
                let mut of_stream = runs.iter().filter(|run| run.header.stream() == self.stream);
                if let Some(run) = of_stream.next() {
                    return Ok(Some(run.header));
                }
            }
            self.leave_frame();
        }
        Ok(None)
    }

    /// Delivers the written runs after the position, up to and including record `up_to`, and stops
    /// after about `bytes_max` bytes. A run is split only at the position or at `up_to`. Nothing is
    /// copied, so each run is valid only until `deliver` returns.
    ///
    /// # Errors
    /// The runs delivered before the error are valid, and [`TailReader::after`] includes them.
    pub fn read(
        &mut self,
        written: &WrittenEnd,
        up_to: Lsn,
        bytes_max: u64,
        mut deliver: impl FnMut(Run<'_>),
    ) -> Result<TailRead, TailError> {
        let floor = written.floor;
        if self.after.next() < floor.lsn || self.next < floor.truncate_frame {
            return Err(TailError::Gone { after: self.after });
        }
        let up_to = up_to.min(written.lsn);
        let (mut done, mut scanned) = (TailRead::default(), 0);
        while self.after < up_to {
            if done.bytes >= bytes_max || scanned >= SCAN_BYTES_MAX {
                done.more = true;
                break;
            }
            let loaded = match self.load_frame(written) {
                // Some unread frames are gone, but they may have had no records of this stream. Its
                // next records may still be in the log.
                Err(TailError::Gone { after }) => {
                    self.seek(written, after)?;
                    self.load_frame(written)?
                }
                loaded => loaded?,
            };
            if !loaded {
                break;
            }
            scanned += self.deliver_frame(up_to, bytes_max, &mut done, &mut deliver)?;
        }
        Ok(done)
    }

    /// Delivers the current frame's runs, and leaves the frame once it is exhausted. Returns the
    /// frame's size.
    fn deliver_frame(
        &mut self,
        up_to: Lsn,
        bytes_max: u64,
        done: &mut TailRead,
        deliver: &mut impl FnMut(Run<'_>),
    ) -> Result<u64, TailError> {
        let frame = self.frame()?;
        let bytes = frame.header.frame_bytes();
        let mut after = self.after;
        let emptied = match frame.body {
            FrameBody::Runs(runs) => {
                let runs = runs.iter().filter(|run| run.header.stream() == self.stream);
                deliver_runs(runs, &mut after, up_to, bytes_max, done, deliver)
                    .map_err(|fault| self.damage(fault))
            }
            FrameBody::Note(Note::Truncate { shard, lsn })
                if Stream::leader(shard) == self.stream && lsn < after =>
            {
                Err(TailError::Gone { after })
            }
            FrameBody::Note(_) => Ok(true),
        };
        self.after = after;
        if emptied? {
            self.leave_frame();
        }
        Ok(bytes)
    }

    /// Moves to the next frame unless the reader is on one. Returns `false` if that frame is not
    /// written yet.
    fn load_frame(&mut self, written: &WrittenEnd) -> Result<bool, TailError> {
        loop {
            if self.place.as_ref().is_some_and(|place| place.on_frame) {
                return Ok(true);
            }
            if self.next > written.seq {
                return Ok(false);
            }
            if self.place.is_none() {
                self.enter(written, self.next)?;
            }
            if let Err(fault) = self.advance(written)? {
                self.follow(written, fault)?;
            }
        }
    }

    /// Moves to the segment's next frame, or returns the reason why there is none.
    fn advance(&mut self, written: &WrittenEnd) -> Result<Result<(), Fault>, TailError> {
        let place = self.place.as_mut().expect("a segment was entered");
        let first_seq = place.scan.first_seq();
        let advance = |place: &mut Place<D::File>| {
            if first_seq == written.segment {
                place.scan.read_to(written.bytes);
            } else if !place.sealed {
                place.scan.read_to_file_end()?;
                place.sealed = true;
            }
            place.scan.advance()
        };
        let is_continued =
            || self.next > first_seq && self.disk.open(&segment_name(self.next)).is_ok();
        let stepped = match advance(place) {
            // The frame starts the next segment, so the failed read was of unused space.
            Err(_) if place.sealed && is_continued() => Err(Fault::Absent),
            result => result.map_err(|source| read_error(&segment_name(first_seq), source))?,
        };
        place.on_frame = stepped.is_ok();
        Ok(stepped)
    }

    /// Called when the current segment has no further frame. Opens the segment that continues it.
    fn follow(&mut self, written: &WrittenEnd, fault: Fault) -> Result<(), TailError> {
        let place = self.place.as_ref().expect("a segment was entered");
        if !place.sealed || place.scan.first_seq() == self.next {
            return Err(self.lost(fault));
        }
        let ended = self.place.take();
        self.enter(written, self.next).map_err(|error| {
            // No segment continues this one, so the frame should have been in it.
            self.place = ended;
            match error {
                TailError::Gone { .. } => self.lost(fault),
                other => other,
            }
        })
    }

    /// Opens the segment that starts with frame `first_seq`, which must already be written.
    fn enter(&mut self, written: &WrittenEnd, first_seq: FrameSeq) -> Result<(), TailError> {
        let gone = TailError::Gone { after: self.after };
        let name = segment_name(first_seq);
        let end = if first_seq == written.segment { written.bytes } else { u64::MAX };
        let opened = self.disk.open(&name).and_then(|file| SegmentScan::open_bounded(file, end));
        let scan = match opened {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Err(gone),
            opened => opened.map_err(|source| read_error(&name, source))?,
        };
        match scan {
            // The header differs, so the file was recycled after it was opened.
            Ok(scan) if scan.first_seq() != first_seq || scan.identity() != self.identity => {
                Err(gone)
            }
            Ok(scan) => {
                self.place = Some(Place { scan, sealed: false, on_frame: false });
                Ok(())
            }
            Err(_) => match read_header(&self.disk, &name) {
                // The file was being recycled.
                Err(e) if e.kind() == io::ErrorKind::NotFound => Err(gone),
                _ => Err(TailError::Damaged { file: name, offset: 0, fault: Fault::SegmentHeader }),
            },
        }
    }

    fn frame(&self) -> Result<Frame<'_>, TailError> {
        let place = self.place.as_ref().expect("a segment was entered");
        place.scan.frame().ok_or_else(|| self.damage(Fault::Body))
    }

    fn leave_frame(&mut self) {
        if let Some(place) = &mut self.place {
            place.on_frame = false;
            place.scan.release_frame();
        }
        self.next = self.next.next();
    }

    /// Returns the error for a written frame that cannot be read. It is corruption if its segment
    /// still exists.
    fn lost(&self, fault: Fault) -> TailError {
        let place = self.place.as_ref().expect("a segment was entered");
        let name = segment_name(place.scan.first_seq());
        match read_header(&self.disk, &name) {
            Ok(Ok(header)) if header.number == place.scan.number() => self.damage(fault),
            Err(e) if e.kind() != io::ErrorKind::NotFound => read_error(&name, e),
            _ => TailError::Gone { after: self.after },
        }
    }

    fn damage(&self, fault: Fault) -> TailError {
        let place = self.place.as_ref().expect("a segment was entered");
        let file = segment_name(place.scan.first_seq());
        TailError::Damaged { file, offset: place.scan.offset(), fault }
    }
}

/// Delivers the runs after `after`, and advances it. Returns whether all of them were delivered.
fn deliver_runs<'a>(
    runs: impl Iterator<Item = Run<'a>>,
    after: &mut Lsn,
    up_to: Lsn,
    bytes_max: u64,
    done: &mut TailRead,
    deliver: &mut impl FnMut(Run<'_>),
) -> Result<bool, Fault> {
    for run in runs {
        let RunHeader { base_lsn: found, .. } = run.header;
        let (stream, last) = (run.header.stream(), run.header.last_lsn());
        if last <= *after {
            continue;
        }
        if *after >= up_to || done.bytes >= bytes_max {
            return Ok(false);
        }
        if found > after.next() {
            return Err(Fault::LsnGap { stream, expected: after.next(), found });
        }
        if let Some(part) = run.between(*after, up_to).map_err(|_| Fault::Body)? {
            assert_eq!(part.header.base_lsn, after.next(), "delivered LSNs are consecutive");
            assert!(part.header.last_lsn() <= up_to, "no record above the limit is delivered");
            done.runs += 1;
            done.bytes += (RUN_PREFIX_BYTES + part.payload.len()) as u64;
            *after = part.header.last_lsn();
            deliver(part);
        }
        if *after < last {
            return Ok(false);
        }
    }
    Ok(true)
}

fn read_error(file: &str, source: io::Error) -> TailError {
    TailError::Io { file: file.to_owned(), source }
}
