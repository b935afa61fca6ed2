//! Crash recovery: replays the longest valid prefix of the log, and finds the position where
//! writing resumes.
//!
//! Invariants:
//! * If recovery finds corruption, it changes nothing on disk.
//! * After a successful recovery, every delivered frame is synced and the files contain no later
//!   frames. A torn tail is truncated, so that no part of it can ever become valid. A crash during
//!   recovery leads to the same result.

use std::error::Error;
use std::io;

use trefoil_clock::{Epoch, Hlc, ShardId, SortedMap};

use crate::disk::{Disk, DiskFile};
use crate::end_mark::Reach;
use crate::error::{RecoverError, ScanError};
use crate::frame::Frame;
use crate::note::EpochEntry;
use crate::position::{FrameSeq, Identity, Positions, SegmentNo, Stream};
use crate::scan::{LogScan, SegmentFile, Stop, Tally, is_needed, read_header};
use crate::segment::{SEGMENT_HEADER_BYTES, SegmentInfo, parse_spare_name};
use crate::tail_check::{Torn, Verdict, classify_tail};
use crate::voids::{Void, Voids};

/// The end of the recovered log, where writing resumes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogEnd {
    /// The last frame.
    pub last_seq: FrameSeq,
    /// The last LSN of each stream, from the log or, if the log has no record of it, from the
    /// snapshot.
    pub positions: Positions,
    /// The highest HLC timestamp of any record.
    pub last_hlc: Hlc,
    /// The segments that exist, oldest first.
    pub segments: Vec<SegmentInfo>,
    /// A segment number that was never used.
    pub next_segment: SegmentNo,
    /// The truncations recorded in the log. The records that they void are still in the segments.
    pub voids: Voids,
}

impl LogEnd {
    /// Asserts what the scan has established: the segments are consecutive, and end with the last
    /// frame. It runs once per start, so it is also checked in release builds.
    pub(crate) fn validate(&self) {
        for pair in self.segments.windows(2) {
            assert_eq!(pair[0].last_seq.next(), pair[1].first_seq, "segments are consecutive");
        }
        if let Some(last) = self.segments.last() {
            assert_eq!(last.last_seq, self.last_seq, "the last segment has the last frame");
        }
        let is_in_log = |void: &Void| void.seq <= self.last_seq;
        assert!(self.voids.iter().all(is_in_log), "no Truncate note follows the last frame");
    }
}

/// The result of a recovery.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The position where writing resumes.
    pub end: LogEnd,
    /// The number of frames read.
    pub frames: u64,
    /// The number of records in those frames.
    pub records: u64,
    /// The total size of those frames.
    pub bytes: u64,
    /// Whether the log ends with a clean stop.
    pub clean_stop: bool,
    /// The torn tail that was truncated, if any.
    pub torn: Option<Torn>,
    /// For each shard, the epochs that start in the log, in ascending order. Earlier ones are in
    /// the snapshot.
    pub epochs: SortedMap<ShardId, Vec<EpochEntry>>,
    /// The highest epoch of any record or note in the log, void ones included.
    pub highest_epoch: Epoch,
}

/// Reads the log of `identity`, passes every frame with records after `from` to `sink`, and
/// truncates a torn tail.
///
/// `from` has the last record of each stream that is *not* needed, such as a snapshot's start. A
/// stream without an entry is needed from its first record. A frame is delivered in full if any of
/// its runs ends above `from`. Notes are always delivered.
///
/// # Errors
/// [`RecoverError::Damaged`] if synced data cannot be read. No file was changed, but the frames
/// before the corruption have been delivered.
pub fn recover<D: Disk>(
    disk: &D,
    identity: Identity,
    from: &Positions,
    sink: impl FnMut(&Frame<'_>) -> Result<(), Box<dyn Error + Send + Sync>>,
) -> Result<Recovered, RecoverError> {
    recover_up_to(disk, identity, from, &Required::default(), sink)
}

/// The evidence from other files about how far a log has reached.
#[derive(Default)]
pub struct Required {
    /// The end of a completed snapshot, up to which the log was durable.
    pub floor: Positions,
    /// The end of one stream according to `log.end`.
    pub end: Option<(Stream, Reach)>,
}

/// Like [`recover`], but the log must reach as far as `required`.
///
/// # Errors
/// Also [`ScanError::Short`] or [`ScanError::Missing`] if it ends earlier, or before a position
/// that its own notes record. Nothing was changed then.
pub fn recover_up_to<D: Disk>(
    disk: &D,
    identity: Identity,
    from: &Positions,
    required: &Required,
    mut sink: impl FnMut(&Frame<'_>) -> Result<(), Box<dyn Error + Send + Sync>>,
) -> Result<Recovered, RecoverError> {
    let list_error = |source| ScanError::read(".", source);
    let mut scan = LogScan::open_after(disk, from).map_err(list_error)?;
    scan.expect_identity(identity);
    while let Some(frame) = scan.next()? {
        let (seq, offset) = (frame.header.seq, frame.offset);
        let taken = if is_needed(&frame, from) { sink(&frame) } else { Ok(()) };
        if let Err(source) = taken {
            let file = scan.file_name().to_owned();
            return Err(RecoverError::Sink { seq, file, offset, source });
        }
    }
    let stop = scan.stopped();
    let torn =
        match classify_tail(disk, scan.identity(), scan.files(), &stop, &scan.tally().positions)? {
            Verdict::End => None,
            Verdict::Torn(torn) => Some(torn),
            Verdict::Damaged(damage) => return Err(RecoverError::Damaged(damage)),
        };
    if let Some((stream, required)) = required.end {
        let found = scan.tally().reach(stream, from.get(stream));
        if found.is_short_of(required) {
            return Err(ScanError::Short { found, required }.into());
        }
    }
    for (stream, needed) in required.floor.iter().chain(scan.tally().claimed.iter()) {
        let positions = &scan.tally().positions;
        // A stream may be absent from the log because all its segments were removed.
        let mentions = if positions.contains(stream) { positions } else { from };
        let found = mentions.get(stream);
        if found < needed {
            return Err(ScanError::Missing { stream, needed: found.next(), found }.into());
        }
    }
    let next_segment = unused_number(disk, scan.files()).map_err(list_error)?;
    truncate_and_sync(disk, scan.files(), &stop, scan.tally())?;
    let mut tally = scan.into_tally();
    tally.segments.retain(|segment| segment.last_seq >= segment.first_seq);
    let positions = join(&tally.positions, from)?;
    let (last_seq, last_hlc) = (tally.last_seq(), tally.last_hlc);
    let end = LogEnd {
        last_seq,
        positions,
        last_hlc,
        segments: tally.segments,
        next_segment,
        voids: tally.voids,
    };
    end.validate();
    Ok(Recovered {
        end,
        frames: tally.frames,
        records: tally.records,
        bytes: tally.bytes,
        clean_stop: tally.clean_stop,
        torn,
        epochs: tally.epochs,
        highest_epoch: tally.highest_epoch,
    })
}

/// Returns the log's positions, completed by `from` for the streams that are absent from the log.
fn join(log: &Positions, from: &Positions) -> Result<Positions, ScanError> {
    let mut joined = log.clone();
    for (stream, needed) in from.iter() {
        let found = log.get(stream);
        if !log.contains(stream) {
            joined.set(stream, needed);
        } else if found < needed {
            return Err(ScanError::Missing { stream, needed: needed.next(), found });
        }
    }
    Ok(joined)
}

/// Returns one more than the highest segment number in use, including those of files that are about
/// to be removed.
pub(crate) fn unused_number<D: Disk>(disk: &D, files: &[SegmentFile]) -> io::Result<SegmentNo> {
    let mut last = SegmentNo::default();
    for name in disk.list()? {
        last = last.max(parse_spare_name(&name).unwrap_or_default());
    }
    for file in files {
        if let Ok(header) = read_header(disk, &file.name)? {
            last = last.max(header.number);
        }
    }
    Ok(last.next())
}

/// Removes everything after `stop` and syncs everything before it.
///
/// Later segments are removed first, newest to oldest, with a directory sync after each. A crash
/// between two steps then leaves a prefix of the log, which the next recovery classifies the same
/// way.
fn truncate_and_sync<D: Disk>(
    disk: &D,
    files: &[SegmentFile],
    stop: &Stop,
    tally: &Tally,
) -> Result<(), RecoverError> {
    let Some(at) = stop.file else { return Ok(()) };
    let empty = stop.offset <= SEGMENT_HEADER_BYTES as u64;
    let keep = if empty { at } else { at + 1 };
    for file in files[keep..].iter().rev() {
        disk.remove(&file.name).map_err(|source| cut_error(&file.name, source))?;
        disk.sync_dir().map_err(|source| cut_error(".", source))?;
    }
    // The names of the remaining segments may be as recent as the last write, and unsynced.
    disk.sync_dir().map_err(|source| cut_error(".", source))?;
    if !empty {
        let name = &files[at].name;
        cut_file(disk, name, stop.offset).map_err(|source| cut_error(name, source))?;
    }
    // If the process died but the machine did not, frames after the last durable mark may exist
    // only in the page cache. The writer will treat them as durable, so they must be synced.
    let unsynced = |segment: &&SegmentInfo| segment.last_seq > tally.durable;
    for segment in tally
        .segments
        .iter()
        .filter(|segment| segment.last_seq >= segment.first_seq)
        .filter(unsynced)
    {
        let name = segment.name();
        let synced = disk.open(&name).and_then(|file| file.sync_data());
        synced.map_err(|source| cut_error(&name, source))?;
    }
    Ok(())
}

fn cut_error(file: &str, source: io::Error) -> RecoverError {
    RecoverError::Cut { file: file.to_owned(), source }
}

/// Durably truncates a file.
pub(crate) fn cut_file<D: Disk>(disk: &D, name: &str, size: u64) -> io::Result<()> {
    let file = disk.open(name)?;
    if file.size()? > size {
        file.truncate(size)?;
        file.sync_data()?;
    }
    Ok(())
}
