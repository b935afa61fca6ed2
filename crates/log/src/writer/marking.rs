//! Keeps the [end mark](crate::end_mark) current.
//!
//! Only its first write must succeed. After a later failure the file has an earlier end, which is
//! still true.

use std::io;

use trefoil_clock::Epoch;

use super::Writer;
use crate::disk::{Disk, DiskFile, write_all_at};
use crate::end_mark::{EndMark, LOG_END, LOG_END_COPY, Reach};
use crate::error::WriteError;
use crate::position::Stream;
use crate::small_file::{read_small_file, replace_small_file};

/// One of the two files that hold the mark.
struct MarkFile<F> {
    name: &'static str,
    file: F,
    /// Its contents.
    bytes: Vec<u8>,
}

impl<F: DiskFile> MarkFile<F> {
    fn open(
        disk: &impl Disk<File = F>,
        name: &'static str,
        mark: &EndMark,
    ) -> Result<Self, WriteError> {
        let mut bytes = Vec::new();
        mark.encode(&mut bytes);
        match open_with(disk, name, &bytes).and_then(|file| file.sync_data().map(|()| file)) {
            Ok(file) => Ok(MarkFile { name, file, bytes }),
            Err(source) => Err(WriteError::new(name, bytes.len() as u64, source)),
        }
    }

    fn store(&mut self, mark: &EndMark) {
        assert!(
            mark.durable.frame <= mark.written.frame,
            "the mark's durable end is within its written end"
        );
        mark.encode(&mut self.bytes);
        _ = write_all_at(&self.file, &self.bytes, 0);
    }

    /// Writes the mark by name, which repairs a file that was deleted or replaced.
    fn reopen(&mut self, disk: &impl Disk<File = F>) {
        if let Ok(file) = open_with(disk, self.name, &self.bytes) {
            self.file = file;
        }
    }

    fn is_stored(&self, disk: &impl Disk) -> bool {
        let stored = read_small_file(disk, self.name).ok().flatten();
        !self.file.is_unlinked() && stored.is_some_and(|it| it.starts_with(&self.bytes))
    }
}

/// The open mark of one stream.
pub(super) struct Marker<F> {
    /// `log.end` and its copy.
    files: [MarkFile<F>; 2],
    stream: Stream,
    mark: EndMark,
    /// The end that the running sync covers.
    syncing: Reach,
    /// The copy does not require a record of the current segment yet.
    is_copy_due: bool,
}

impl<F: DiskFile> Marker<F> {
    pub(super) fn on_sync_started(&mut self) {
        self.syncing = self.mark.written;
    }

    pub(super) fn on_synced(&mut self) {
        if std::mem::replace(&mut self.mark.durable, self.syncing) != self.syncing {
            self.files.iter_mut().for_each(|it| it.store(&self.mark));
        }
    }

    /// Writes both files by name. Call it before each new segment.
    pub(super) fn reopen(&mut self, disk: &impl Disk<File = F>) {
        self.files.iter_mut().for_each(|it| it.reopen(disk));
        self.is_copy_due = true;
    }

    fn is_stored(&self, disk: &impl Disk) -> bool {
        self.files.iter().all(|it| it.is_stored(disk))
    }

    pub(super) fn sync(&self) {
        self.files.iter().for_each(|it| _ = it.file.sync_data());
    }
}

/// Overwrites the file in place, which needs no free space. Replaces it if it cannot be used.
fn open_with<D: Disk>(disk: &D, name: &str, bytes: &[u8]) -> io::Result<D::File> {
    let is_usable = |file: &D::File| {
        file.read_at(&mut bytes.to_vec(), 0).is_ok() && write_all_at(file, bytes, 0).is_ok()
    };
    match disk.open(name) {
        Ok(file) if is_usable(&file) => Ok(file),
        _ => replace_small_file(disk, name, bytes).and_then(|()| disk.open(name)),
    }
}

impl<D: Disk> Writer<D> {
    /// Records the end of `stream` in `log.end` from now on, if the options name a boot. `epoch` is
    /// the highest one in the log. Call it before the first append.
    pub fn keep_end_mark(&mut self, stream: Stream, epoch: Epoch) -> Result<(), WriteError> {
        assert!(self.current.is_none(), "the end mark is opened before the first append");
        let Some(boot) = self.options.boot else { return Ok(()) };
        self.highest_epoch = epoch;
        let end = Reach { frame: self.durable, lsn: self.durable(stream), epoch };
        let mark = EndMark { identity: self.identity, boot, written: end, durable: end };
        let open = |name| MarkFile::open(&self.disk, name, &mark);
        let files = [open(LOG_END)?, open(LOG_END_COPY)?];
        self.marker = Some(Marker { files, stream, mark, syncing: end, is_copy_due: true });
        Ok(())
    }

    /// Rewrites `log.end` and its copy if one is damaged, missing or outdated, and then returns
    /// whether that worked.
    pub fn repair_end_mark(&mut self) -> Option<bool> {
        let marker = self.marker.as_mut().filter(|it| !it.is_stored(&self.disk))?;
        marker.reopen(&self.disk);
        marker.sync();
        Some(marker.is_stored(&self.disk))
    }

    /// Called when all accepted frames are written, and before any of them is acknowledged.
    pub(super) fn mark_end(&mut self) {
        let Some(marker) = &mut self.marker else { return };
        if marker.mark.written.frame != self.written {
            let lsn = self.streams.get(marker.stream).written;
            let has_records = lsn != marker.mark.written.lsn;
            marker.mark.written = Reach { frame: self.written, lsn, epoch: self.highest_epoch };
            let [file, copy] = &mut marker.files;
            file.store(&marker.mark);
            if has_records && std::mem::take(&mut marker.is_copy_due) {
                copy.store(&marker.mark);
            }
        }
    }
}
