//! The write-ahead log and the snapshot container.
//!
//! This crate handles files, frames and runs of records. Record bodies are opaque here: effects,
//! keys and values belong to the store. It starts no thread and reads no clock; the node's log
//! thread drives it. All I/O goes through [`Disk`], so the same code also runs on a simulated disk
//! that loses and tears writes.
//!
//! Invariants:
//! * A frame is recovered completely or not at all, and the recovered frames are a prefix of those
//!   written.
//! * Synced data is recovered, or else recovery fails with [`RecoverError::Damaged`]. Once a later
//!   frame records that a frame was synced, that frame is never truncated as a torn tail.
//! * The LSNs of a stream are consecutive. A gap is corruption.
//! * Nothing is written after a failed sync.
//! * Segment numbers are never reused, so the stale frames in a recycled file are never valid
//!   again.

#![forbid(unsafe_code)]

pub mod control;
mod cursor;
mod damaged;
mod disk;
mod diverged;
mod end_mark;
mod error;
mod fault_disk;
mod frame;
mod frame_kind;
mod fs_dir;
mod fs_disk;
mod fs_probe;
pub mod mirror;
mod note;
mod owner;
mod position;
mod recover;
mod repair;
mod reseed;
mod run;
mod run_list;
mod scan;
mod segment;
mod segment_check;
mod small_file;
mod snapshot;
mod tail;
mod tail_check;
mod verify;
mod version;
mod voids;
mod writer;

pub use damaged::{is_media_error, keep_damaged, set_damaged_aside};
pub use disk::{
    Disk, DiskFile, DiskSpace, FileMemory, PartialWrite, Whereabouts, create_temporary,
    read_full_at, write_all_at,
};
pub use diverged::{ArchiveError, DivergedName, DivergedReader, list_diverged, remove_diverged};
pub use end_mark::{BootId, EndMark, LOG_END, LOG_END_COPY, Reach, read_log_end, reset_log_end};
pub use error::{Damage, Fault, LOSS_ADVICE, Lost, RecoverError, ScanError, TailError, WriteError};
pub use fault_disk::{FaultDisk, FaultFile, FaultPlan};
pub use frame::{
    FRAME_BODY_MAX, FRAME_HEADER_BYTES, Frame, FrameBody, FrameHeader, FrameMix, Runs,
    checksum_holds,
};
pub use frame_kind::FrameKind;
pub use fs_dir::{create_private_dir, private_file, sync_directory};
pub use fs_disk::{DirError, FsDisk, FsFile};
pub use note::{EpochCause, EpochEntry, Note};
pub use owner::owner_of;
pub use position::{ClusterId, FrameSeq, Identity, Positions, SegmentNo, Stream};
pub use recover::{LogEnd, Recovered, Required, recover, recover_up_to};
pub use repair::{RepairReport, archive_log, repair, rewrite_file, skip_covered_damage};
pub use reseed::{
    Aside, Attachment, OldData, OlderRecords, Replacement, Reseed, ReseedError, Reseeded,
    is_reseeding, keep_used_epoch, list_aside, remove_aside, resume_if_interrupted,
    scrub_used_epoch, used_epoch,
};
pub use run::{RecordView, Run, RunBuilder, RunError, RunHeader, RunReader, put_record};
pub use run_list::{RunList, put_run};
pub use scan::{LogScan, Tally};
pub use segment::{
    FrameTag, HeaderError, LsnRange, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentInfo,
    parse_segment_name, segment_name,
};
pub use segment_check::{SegmentCheck, check_segment_ends};
pub use small_file::{read_small_file, replace_small_file};
pub use snapshot::{
    PieceHead, PieceRef, SnapshotCheck, SnapshotEnd, SnapshotError, SnapshotFooter, SnapshotHeader,
    SnapshotName, SnapshotReader, SnapshotWriter, decode_piece, forget_seeds,
    highest_snapshot_epoch, import_snapshot, list_snapshots, newest_valid, remove_unfinished,
    seeded_until, snapshot_name, void_snapshots_after,
};
pub use tail::{Rewind, TailRead, TailReader};
pub use tail_check::{Torn, Verdict};
pub use verify::{VerifyReport, verify};
pub use version::FormatVersion;
pub use voids::{Void, Voids};
pub use writer::{
    Allocate, LogLayout, Prepared, Retained, StreamFloor, SyncDone, SyncTicket, Upkeep, UpkeepDone,
    Writer, WriterOptions, WrittenEnd,
};
