//! Durable storage for the control plane's Raft state, in one small file, `control.log`.
//!
//! It stores opaque bytes and their indexes, and does not interpret terms, votes or members. It is
//! separate from the write-ahead log: batches are few and small, each one is synced individually,
//! and all live data is also kept in memory.
//!
//! Invariants:
//! * A batch is recovered completely or not at all, and the recovered batches are a prefix of those
//!   written.
//! * A batch is written only after the previous one was synced. An intact batch after a bad one
//!   therefore proves that synced data is corrupt. Opening then fails, because a voter that has
//!   lost its vote must not vote.
//! * A sync mark follows the last synced batch, so that later corruption of that batch is detected
//!   too. The mark itself is not synced, and a power loss may remove it.
//! * Nothing is written after a failed sync.
//! * The file is only ever replaced by a rename, after the new file's first batch is synced. It
//!   therefore always has at least one batch.

mod batch;
mod contents;
mod error;
mod header;
mod mirrored;
mod read;
mod record;
mod rewrite;

use std::io;

use trefoil_clock::NodeId;
use trefoil_clock::defect::{Defect, is_planted};

use self::batch::Kind;
use self::contents::Contents;
use self::read::Scanned;
use self::rewrite::{CurrentFile, publish, remove_part, write_part};
use crate::disk::{Disk, DiskFile, read_all, write_all_at};

pub use self::contents::{Recovered, SequenceError};
pub use self::error::{ControlFault, ControlLogError};
pub use self::header::CONTROL_LOG_VERSION;
pub use self::mirrored::{CONTROL_LOG_COPY, Mirrored, MirroredFile};
pub use self::record::{ControlRecord, decode_records, encode_records};

/// The name of the file.
pub const CONTROL_LOG: &str = "control.log";

/// Settings for preallocating and compacting the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ControlLogOptions {
    /// The size in bytes below which the file is never compacted.
    pub rewrite_bytes: u64,
    /// The file is allocated in steps of this many bytes, at least 1.
    pub preallocate_bytes: u64,
}

impl Default for ControlLogOptions {
    fn default() -> ControlLogOptions {
        ControlLogOptions { rewrite_bytes: 1 << 20, preallocate_bytes: 64 << 10 }
    }
}

/// The sequence number of a new store's first batch.
const FIRST_SEQ: u64 = 1;

/// The file is rewritten once it exceeds this multiple of the size of its live data.
const GARBAGE_FACTOR: u64 = 4;

/// An open control log. Each process has one.
#[derive(Debug)]
pub struct ControlLog<D: Disk> {
    disk: D,
    node: NodeId,
    options: ControlLogOptions,
    file: CurrentFile<D::File>,
    /// The state that results from applying the file's batches.
    contents: Contents,
    /// The next batch's sequence number.
    next_seq: u64,
    /// Whether a failed write may have left bytes after the last batch. They must be truncated
    /// before the next append.
    needs_truncate: bool,
    /// After a failed rewrite, the file size in bytes above which the rewrite is retried.
    rewrite_again_above: u64,
    /// Set permanently by a failed sync.
    stopped: bool,
}

impl<D: Disk> ControlLog<D> {
    /// Opens the store of `node`, or creates an empty one. The recovered state is durable on
    /// return.
    ///
    /// # Errors
    /// After [`ControlLogError::Damaged`], [`ControlLogError::Foreign`] or
    /// [`ControlLogError::Version`], the file is unchanged. After any other error, opening can be
    /// retried.
    pub fn open(
        disk: &D,
        node: NodeId,
        options: ControlLogOptions,
    ) -> Result<(ControlLog<D>, Recovered), ControlLogError> {
        remove_part(disk)?;
        let file = match disk.open(CONTROL_LOG) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return ControlLog::create(disk, node, options);
            }
            opened => opened.map_err(ControlLogError::io)?,
        };
        let bytes = read_all(&file).map_err(ControlLogError::io)?;
        let scanned = read::scan(&bytes, node)?;
        let was_clean = scanned.is_clean();
        let allocated = truncate_and_sync(disk, &file, &bytes, &scanned)?;
        let recovered = scanned.contents.recovered(scanned.torn_bytes);
        let file = CurrentFile { file, mix: scanned.mix, end: scanned.end as u64, allocated };
        let mut log = ControlLog::with(disk, node, options, file, scanned.contents);
        log.next_seq = scanned.next_seq;
        if !was_clean {
            log.mark_synced();
        }
        Ok((log, recovered))
    }

    /// Reads the store of `node` without changing any file.
    ///
    /// # Errors
    /// It is missing, damaged, another node's, or from a later release.
    pub fn inspect(disk: &D, node: NodeId) -> Result<Recovered, ControlLogError> {
        let bytes = disk.open(CONTROL_LOG).and_then(|file| read_all(&file));
        let scanned = read::scan(&bytes.map_err(ControlLogError::io)?, node)?;
        Ok(scanned.contents.recovered(scanned.torn_bytes))
    }

    fn create(
        disk: &D,
        node: NodeId,
        options: ControlLogOptions,
    ) -> Result<(ControlLog<D>, Recovered), ControlLogError> {
        let contents = Contents::new();
        let file = write_part(disk, node, FIRST_SEQ, &contents, options.preallocate_bytes)?;
        publish(disk)?;
        let recovered = Recovered { created: true, ..contents.recovered(0) };
        let mut log = ControlLog::with(disk, node, options, file, contents);
        log.mark_synced();
        Ok((log, recovered))
    }

    fn with(
        disk: &D,
        node: NodeId,
        options: ControlLogOptions,
        file: CurrentFile<D::File>,
        contents: Contents,
    ) -> ControlLog<D> {
        ControlLog {
            disk: disk.clone(),
            node,
            options,
            file,
            contents,
            next_seq: FIRST_SEQ + 1,
            needs_truncate: false,
            rewrite_again_above: 0,
            stopped: false,
        }
    }

    /// Writes and syncs one batch, which is atomic across a power loss. An empty batch is not
    /// written.
    ///
    /// # Errors
    /// The batch was not applied and can be retried. The exception is
    /// [`ControlLogError::SyncFailed`], which is final: all writes fail until a restart, and the
    /// batch may or may not be recovered then.
    pub fn write(&mut self, records: &[ControlRecord]) -> Result<(), ControlLogError> {
        if self.stopped {
            return Err(ControlLogError::Stopped);
        }
        if records.is_empty() {
            return Ok(());
        }
        self.contents.check(records)?;
        self.rewrite_if_due()?;
        let mut body = Vec::new();
        encode_records(records, &mut body);
        let frame = batch::encode(self.file.mix, Kind::Batch, self.next_seq, &body)?;
        self.append(&frame)?;
        for record in records {
            self.contents.apply(record.clone()).expect("the batch was checked as a whole");
        }
        self.file.end += frame.len() as u64;
        self.next_seq += 1;
        self.mark_synced();
        Ok(())
    }

    /// Atomically replaces the file by one of the current format version that holds only `records`.
    ///
    /// # Errors
    /// The store is closed. Opening it again finds either the old file or the new one.
    pub fn replace(
        mut self,
        records: Vec<ControlRecord>,
    ) -> Result<ControlLog<D>, ControlLogError> {
        if self.stopped {
            return Err(ControlLogError::Stopped);
        }
        self.contents = Contents::new();
        records.into_iter().try_for_each(|record| self.contents.apply(record))?;
        self.rewrite()?;
        Ok(self)
    }

    /// The number of bytes in use in the file.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.file.end
    }

    fn append(&mut self, frame: &[u8]) -> Result<(), ControlLogError> {
        assert!(!self.stopped, "nothing is appended after a failed sync");
        if self.needs_truncate {
            self.truncate_failed_write()?;
        }
        let needed = self.file.end + frame.len() as u64 + batch::HEADER_BYTES as u64;
        if needed > self.file.allocated {
            let size = needed.next_multiple_of(self.options.preallocate_bytes.max(1));
            self.file.file.preallocate(size).map_err(ControlLogError::io)?;
            self.file.allocated = size;
        }
        if let Err(partial) = write_all_at(&self.file.file, frame, self.file.end) {
            self.needs_truncate = true;
            // If this fails too, it is retried before the next batch is written.
            let _ = self.truncate_failed_write();
            return Err(ControlLogError::io(partial.source));
        }
        if is_planted(Defect::VoteNotSynced) {
            return Ok(());
        }
        let synced = self.file.file.sync_data().map_err(ControlLogError::sync);
        self.stop_if_final(synced)
    }

    /// Truncates the remains of a failed write, and restores the sync mark that it overwrote.
    fn truncate_failed_write(&mut self) -> Result<(), ControlLogError> {
        self.file.file.truncate(self.file.end).map_err(ControlLogError::io)?;
        self.file.allocated = self.file.end;
        self.needs_truncate = false;
        self.mark_synced();
        Ok(())
    }

    /// Writes the sync mark after the last batch. The next batch overwrites the mark, so a failed
    /// or partial write of it is harmless.
    fn mark_synced(&mut self) {
        assert!(self.file.end <= self.file.allocated, "the batches end within the file");
        assert!(!self.needs_truncate, "a failed write is truncated before a mark is written");
        let mark = batch::mark(self.file.mix, self.next_seq);
        if write_all_at(&self.file.file, &mark, self.file.end).is_ok() {
            self.file.allocated = self.file.allocated.max(self.file.end + mark.len() as u64);
        }
    }

    /// Compacts the file if it is mostly garbage. A failed rewrite is postponed, since the old file
    /// is still valid. Only a failed sync is returned as an error.
    fn rewrite_if_due(&mut self) -> Result<(), ControlLogError> {
        let least = self.options.rewrite_bytes.max(self.rewrite_again_above);
        if self.file.end <= least || self.file.end <= GARBAGE_FACTOR * self.contents.encoded_bytes()
        {
            return Ok(());
        }
        match self.rewrite() {
            Err(failed) if failed.is_final() => self.stop_if_final(Err(failed)),
            Err(_) => {
                self.rewrite_again_above = self.file.end + self.options.rewrite_bytes;
                match remove_part(&self.disk) {
                    Err(failed) if failed.is_final() => self.stop_if_final(Err(failed)),
                    // If it cannot be removed now, it is removed before the next attempt.
                    _ => Ok(()),
                }
            }
            Ok(()) => Ok(()),
        }
    }

    fn rewrite(&mut self) -> Result<(), ControlLogError> {
        assert!(!self.stopped, "nothing is rewritten after a failed sync");
        remove_part(&self.disk)?;
        let step = self.options.preallocate_bytes;
        let file = write_part(&self.disk, self.node, self.next_seq, &self.contents, step)?;
        publish(&self.disk)?;
        self.file = file;
        self.next_seq += 1;
        self.needs_truncate = false;
        self.rewrite_again_above = 0;
        self.mark_synced();
        Ok(())
    }

    fn stop_if_final(
        &mut self,
        result: Result<(), ControlLogError>,
    ) -> Result<(), ControlLogError> {
        self.stopped |= result.as_ref().is_err_and(ControlLogError::is_final);
        result
    }
}

/// Truncates any torn tail and makes the rest durable. Returns the file's length.
///
/// A last batch without a sync mark may exist only in the page cache, and after a failed sync the
/// kernel may consider its pages clean. The same bytes are therefore written again before the sync.
fn truncate_and_sync<D: Disk>(
    disk: &D,
    file: &D::File,
    bytes: &[u8],
    scanned: &Scanned,
) -> Result<u64, ControlLogError> {
    let mut size = bytes.len() as u64;
    if !scanned.is_clean() {
        if scanned.has_tail {
            size = scanned.end as u64;
            file.truncate(size).map_err(ControlLogError::io)?;
        }
        let last = scanned.last.clone();
        let rewritten = write_all_at(file, &bytes[last.clone()], last.start as u64);
        rewritten.map_err(|partial| ControlLogError::io(partial.source))?;
        file.sync_data().map_err(ControlLogError::sync)?;
    }
    disk.sync_dir().map_err(ControlLogError::sync)?;
    Ok(size)
}
