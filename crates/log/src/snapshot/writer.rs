//! Writes a snapshot as a stream.
//!
//! Invariant: the file gets its final name only after all of it is synced.

use std::io;

use super::catalog::{part_name, snapshot_name};
use super::format::{PieceHead, SnapshotEnd, SnapshotFooter, SnapshotHeader};
use crate::disk::{Disk, DiskFile, create_temporary, write_all_at};

/// The number of bytes between two syncs, which keeps the disk's queue and the final sync short.
const SYNC_BYTES: u64 = 8 << 20;

/// The same after [`SnapshotWriter::sync_often`].
const SYNC_OFTEN_BYTES: u64 = 1 << 20;

/// The size of the write buffer. A larger payload is written without being copied. No single write
/// is larger either, because the kernel may not yield the core until it has copied all of it.
const BUFFER_BYTES: usize = 32 << 10;

/// A snapshot being written. Dropping it leaves a `.part` file that [`super::remove_unfinished`]
/// removes.
pub struct SnapshotWriter<D: Disk> {
    disk: D,
    file: D::File,
    part: String,
    buffer: Vec<u8>,
    written_bytes: u64,
    synced_bytes: u64,
    unsynced_bytes_max: u64,
    pieces: u64,
    records: u64,
    start_lsn: trefoil_clock::Lsn,
    /// The end in the footer, once the file is complete and synced.
    sealed: Option<SnapshotEnd>,
}

impl<D: Disk> SnapshotWriter<D> {
    /// Starts a snapshot, replacing any unfinished one with the same start LSN.
    pub fn create(disk: D, header: &SnapshotHeader) -> io::Result<SnapshotWriter<D>> {
        let part = part_name(header.start_lsn);
        let file = create_temporary(&disk, &part)?;
        Ok(SnapshotWriter {
            disk,
            file,
            part,
            buffer: header.encode(),
            written_bytes: 0,
            synced_bytes: 0,
            unsynced_bytes_max: SYNC_BYTES,
            pieces: 0,
            records: 0,
            start_lsn: header.start_lsn,
            sealed: None,
        })
    }

    /// Adds a piece.
    ///
    /// # Errors
    /// The caller must abandon the snapshot.
    /// # Panics
    /// If the file is sealed, the piece is older than the snapshot's start, or its payload is 4 GiB
    /// or more.
    pub fn piece(&mut self, head: &PieceHead, payload: &[u8]) -> io::Result<()> {
        assert!(self.sealed.is_none(), "no piece follows the footer");
        assert!(head.lsn >= self.start_lsn, "no piece is older than its snapshot's start");
        self.buffer.extend_from_slice(&head.seal(payload));
        if payload.len() >= BUFFER_BYTES {
            self.flush()?;
            self.write(payload)?;
        } else {
            self.buffer.extend_from_slice(payload);
        }
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        self.pieces += 1;
        self.records += u64::from(head.records);
        Ok(())
    }

    /// Syncs more often from here on. That is slower, but a sync of the log then queues behind less
    /// data.
    pub fn sync_often(&mut self) {
        self.unsynced_bytes_max = SYNC_OFTEN_BYTES;
    }

    /// The number of bytes added so far, including buffered ones.
    pub fn bytes(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    /// Completes the snapshot and returns its name. The log must already be flushed up to `end`.
    ///
    /// # Errors
    /// The snapshot does not exist, or its name may not survive a power loss.
    pub fn finish(mut self, end: SnapshotEnd) -> io::Result<String> {
        self.seal(end)?;
        self.publish(end)
    }

    /// Writes the footer and syncs the file. Returns its temporary name, for reading it back.
    pub fn seal(&mut self, end: SnapshotEnd) -> io::Result<&str> {
        assert!(self.sealed.is_none(), "a snapshot has one footer");
        let footer = SnapshotFooter { end, pieces: self.pieces, records: self.records };
        self.buffer.extend_from_slice(&footer.encode());
        self.flush()?;
        self.sync()?;
        self.sealed = Some(end);
        Ok(&self.part)
    }

    /// Durably gives a sealed file its final name, and returns that.
    ///
    /// # Panics
    /// Unless the file was sealed with the same `end`.
    pub fn publish(self, end: SnapshotEnd) -> io::Result<String> {
        assert_eq!(self.sealed, Some(end), "only a sealed snapshot gets its final name");
        let name = snapshot_name(end.lsn);
        self.disk.rename(&self.part, &name)?;
        self.disk.sync_dir()?;
        Ok(name)
    }

    /// Abandons the snapshot and durably removes its file, whose name a retry may use again.
    pub fn abandon(self) -> io::Result<()> {
        self.disk.remove(&self.part)?;
        self.disk.sync_dir()
    }

    fn flush(&mut self) -> io::Result<()> {
        let buffer = std::mem::take(&mut self.buffer);
        let written = self.write(&buffer);
        self.buffer = buffer;
        self.buffer.clear();
        written
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        for part in bytes.chunks(BUFFER_BYTES) {
            write_all_at(&self.file, part, self.written_bytes).map_err(|partial| partial.source)?;
            self.written_bytes += part.len() as u64;
            if self.written_bytes - self.synced_bytes >= self.unsynced_bytes_max {
                self.sync()?;
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        self.synced_bytes = self.written_bytes;
        Ok(())
    }
}
