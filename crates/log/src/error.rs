//! Errors of the write-ahead log, and the state that each one leaves it in.

use std::error::Error;
use std::fmt;
use std::io;

use thiserror::Error;
use trefoil_clock::{Epoch, Lsn};

use crate::end_mark::Reach;
use crate::position::{FrameSeq, Identity, Stream};

/// The operator's options when a node's files lack records.
pub const LOSS_ADVICE: &str = "Nothing was changed. Restore the files from a copy or a backup, or \
    accept the loss with `trefoil log repair --data-dir DIR`";

/// The reason why no valid frame could be read at an offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Fault {
    /// The offset has zeros or the stale bytes of a recycled file, or is at the end of the file.
    #[error("the frame header is missing")]
    Absent,
    /// The header claims more bytes than the file has.
    #[error("the frame is longer than its file")]
    Length,
    /// The checksum does not match.
    #[error("the frame's checksum does not match")]
    Checksum,
    /// The checksum is valid, but the body is malformed.
    #[error("the frame's content is malformed")]
    Body,
    /// The segment's own header is damaged.
    #[error("the segment's header is damaged")]
    SegmentHeader,
    /// The frames are valid, but are not the ones that were written to this segment.
    #[error("another segment of the same name has replaced it")]
    Replaced,
    /// Records are missing between two intact frames.
    #[error("{stream}: expected record {expected}, found {found}")]
    LsnGap {
        /// The stream.
        stream: Stream,
        /// The next LSN of the stream.
        expected: Lsn,
        /// The LSN found instead.
        found: Lsn,
    },
}

/// Records of one stream that cannot be recovered in place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lost {
    /// The stream.
    pub stream: Stream,
    /// The first record lost.
    pub from: Lsn,
    /// The last record found after the corruption. More may have been lost.
    pub to: Lsn,
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} records {} to {}", self.stream, self.from, self.to)
    }
}

/// Corruption of data that had been synced. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The segment's file name.
    pub file: String,
    /// The byte offset of the corruption.
    pub offset: u64,
    /// Why no frame could be read there.
    pub fault: Fault,
    /// The last frame before the damage.
    pub last_good: FrameSeq,
    /// The last frame that is known to have been synced.
    pub synced: FrameSeq,
    /// The number of intact frames after the damage.
    pub frames_after: u64,
    /// The records that a repair would remove, as far as the intact frames show.
    pub lost: Vec<Lost>,
    /// The highest epoch in any frame after the damage.
    pub highest_epoch: Epoch,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the log is damaged in {} at byte {}: {}; frames up to {} are good, frames up to {} had been \
             synced, {} whole frames follow the damage",
            self.file, self.offset, self.fault, self.last_good, self.synced, self.frames_after
        )?;
        for lost in &self.lost {
            write!(f, "; unreachable: {lost}")?;
        }
        write!(f, ". {LOSS_ADVICE}")
    }
}

/// A log that cannot be read.
#[derive(Debug, Error)]
pub enum ScanError {
    /// An I/O error.
    #[error("cannot read {file}: {source}")]
    Io {
        /// The file name, or `.` for the directory.
        file: String,
        /// The underlying error.
        source: io::Error,
    },
    /// A segment belongs to another node or cluster.
    #[error(
        "{file} belongs to node {} of cluster {}, not to node {} of cluster {}; data directories must not be \
         mixed",
        found.node, found.cluster, expected.node, expected.cluster
    )]
    Foreign {
        /// The file name.
        file: String,
        /// The identity in its header.
        found: Identity,
        /// The identity of this log.
        expected: Identity,
    },
    /// A segment has a newer format version.
    #[error(
        "{file} has format version {version}, which this program cannot read; use the newer program"
    )]
    Version {
        /// The file name.
        file: String,
        /// The segment's format version.
        version: u32,
    },
    /// The log ends before the position in `log.end`.
    #[error(
        "records are missing: the data ends at record {} of epoch {}, but the log had reached \
         record {} of epoch {}. A wal-* or snap-* file was damaged, truncated, deleted or replaced \
         by an older copy. {LOSS_ADVICE}",
        found.lsn, found.epoch, required.lsn, required.epoch
    )]
    Short {
        /// The end of the valid frames.
        found: Reach,
        /// The recorded end.
        required: Reach,
    },
    /// The log starts too late or ends too early for the snapshot.
    #[error(
        "{stream}: records from {needed} on are needed, the log has {found}; a segment or a newer snapshot \
         is missing from the data directory. {LOSS_ADVICE}"
    )]
    Missing {
        /// The stream.
        stream: Stream,
        /// The first record needed.
        needed: Lsn,
        /// The record found instead: the first one, or the last one if the log ends too early.
        found: Lsn,
    },
}

impl ScanError {
    pub(crate) fn read(file: &str, source: io::Error) -> ScanError {
        ScanError::Io { file: file.to_owned(), source }
    }
}

/// A log that could not be recovered.
#[derive(Debug, Error)]
pub enum RecoverError {
    /// Synced data is corrupt. Nothing was changed.
    #[error("{0}")]
    Damaged(Box<Damage>),
    /// The log cannot be read. Nothing was changed.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The torn tail could not be truncated. Recovery can be retried.
    #[error("cannot truncate the torn tail of {file}: {source}")]
    Cut {
        /// The file name.
        file: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The caller's sink failed to apply a frame.
    #[error("frame {seq} in {file} at byte {offset} cannot be applied: {source}")]
    Sink {
        /// The frame.
        seq: FrameSeq,
        /// The segment's file name.
        file: String,
        /// The frame's byte offset.
        offset: u64,
        /// The sink's error.
        source: Box<dyn Error + Send + Sync>,
    },
}

/// A failed write. Except after [`WriteError::SyncFailed`], no accepted frame is lost and the call
/// can be retried.
#[derive(Debug, Error)]
pub enum WriteError {
    /// The disk is full. The frame was not accepted. Earlier frames are buffered or already
    /// written.
    #[error(
        "the disk is full: {file} needs {bytes} more bytes; writes resume when space is available"
    )]
    NoSpace {
        /// The file name.
        file: String,
        /// Bytes that were to be written or allocated.
        bytes: u64,
    },
    /// Any other I/O error. The frame was not accepted.
    #[error("cannot write {file}: {source}")]
    Io {
        /// The file name.
        file: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The frame is too large for the length field of its header.
    #[error("a transaction of {bytes} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The body's size in bytes.
        bytes: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// A sync failed, and the kernel may have dropped the dirty pages. Stop the node and run
    /// recovery.
    #[error(
        "syncing the log failed: {source}; nothing more is written, restart the node to recover"
    )]
    SyncFailed {
        /// The underlying error.
        source: io::Error,
    },
    /// The writer was stopped, cleanly or by a failed sync.
    #[error("the log is stopped")]
    Stopped,
}

impl WriteError {
    pub(crate) fn new(file: &str, bytes: u64, source: io::Error) -> WriteError {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                WriteError::NoSpace { file: file.to_owned(), bytes }
            }
            _ => WriteError::Io { file: file.to_owned(), source },
        }
    }
}

/// Why records cannot be read from the log.
#[derive(Debug, Error)]
pub enum TailError {
    /// The records after the position were removed by retention, or the history was truncated.
    /// Compare histories again and seek, or send a snapshot.
    #[error("the records after {after} are not in the log any more")]
    Gone {
        /// The position.
        after: Lsn,
    },
    /// The position is past the end of the log.
    #[error("record {after} is past the end of the log, {end}")]
    Ahead {
        /// The position.
        after: Lsn,
        /// The last record written.
        end: Lsn,
    },
    /// Written data is corrupt.
    #[error("{file} is damaged at byte {offset}: {fault}")]
    Damaged {
        /// The segment's file name.
        file: String,
        /// The byte offset of the corruption.
        offset: u64,
        /// Why no frame could be read there.
        fault: Fault,
    },
    /// An I/O error.
    #[error("cannot read {file}: {source}")]
    Io {
        /// The file name, or `.` for the directory.
        file: String,
        /// The underlying error.
        source: io::Error,
    },
}
