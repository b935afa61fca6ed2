//! Segment rotation: seals the current segment and starts the next one.

use std::io;
use std::sync::Arc;

use super::{Writer, WriterOptions};
use crate::damaged::set_damaged_aside;
use crate::disk::Disk;
use crate::error::WriteError;
use crate::segment::{FrameTag, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentInfo, segment_name};
use crate::version::FormatVersion;

/// The segment being written.
pub(super) struct Current<F> {
    pub(super) file: Arc<F>,
    /// Its metadata, including the buffered frames.
    pub(super) info: SegmentInfo,
    /// The number of bytes written, which is the offset for the buffer's contents.
    pub(super) written_bytes: u64,
    /// The tag of the last written frame.
    pub(super) written_tag: Option<FrameTag>,
    /// The number of bytes allocated. Invariant: `written_bytes <= info.bytes <= capacity`.
    pub(super) capacity: u64,
    /// The offset up to which [`Writer::fill_ahead`] has written zeros.
    pub(super) filled_bytes: u64,
    pub(super) version: FormatVersion,
}

impl<D: Disk> Writer<D> {
    /// Sets the format version that the next frames need. A segment of an older version takes no
    /// more of them.
    pub fn set_version(&mut self, version: FormatVersion) {
        self.version = version;
    }

    /// Starts a segment with room for a frame of `frame_bytes`.
    ///
    /// The old segment's contents need not be synced first: recovery keeps a prefix, so losing any
    /// of them also discards the new segment's frames. Its name must be synced, because recovery
    /// cannot detect that the first segment is missing. The new name becomes durable with the next
    /// sync.
    pub(super) fn rotate(&mut self, frame_bytes: u64) -> Result<(), WriteError> {
        self.write()?;
        if self.name_unsynced {
            self.sync_names()?;
        }
        if let Some(marker) = &mut self.marker {
            marker.reopen(&self.disk);
        }
        let needed = SEGMENT_HEADER_BYTES as u64 + frame_bytes;
        self.was_busy = self.is_busy();
        let WriterOptions { segment_bytes, first_bytes, .. } = self.options;
        let usual = if self.was_busy { segment_bytes } else { first_bytes };
        let first_seq = self.appended.next();
        let name = segment_name(first_seq);
        if self.current_first() != Some(first_seq) && self.disk.open(&name).is_ok() {
            set_damaged_aside(&self.disk, &name).map_err(|it| WriteError::new(&name, 0, it))?;
        }
        self.spares.drop_lost();
        let spare = self.spares.take(needed, usual)?;
        let number = self.spares.number_for(&spare);
        if let Some(current) = &self.current {
            assert!(number > current.info.number, "segment numbers ascend");
        }
        let info = SegmentInfo::empty(number, first_seq);
        if let Err(source) = self.disk.rename(&spare.name(), &name) {
            if source.kind() != io::ErrorKind::NotFound {
                self.spares.put_back(spare);
            }
            return Err(WriteError::new(&name, 0, source));
        }
        self.name_unsynced = true;
        let header = SegmentHeader {
            version: self.version,
            identity: self.identity,
            number,
            first_seq,
            created: self.last_hlc,
        };
        self.buffer.extend_from_slice(&header.encode());
        let capacity = spare.size;
        let next = Current {
            file: Arc::new(spare.file),
            info,
            written_bytes: 0,
            written_tag: None,
            capacity,
            filled_bytes: 0,
            version: self.version,
        };
        // A segment without frames had the same name: its file has just been replaced.
        let is_used = |old: &Current<D::File>| old.info.last_seq >= old.info.first_seq;
        if let Some(old) = self.current.replace(next).filter(is_used) {
            if old.info.last_seq > self.durable {
                self.unsynced.push(old.file);
            }
            self.sealed.push_back(old.info);
        }
        self.validate();
        Ok(())
    }

    /// Syncs the directory, which makes all file names durable.
    pub(super) fn sync_names(&mut self) -> Result<(), WriteError> {
        self.on_names_synced(self.disk.sync_dir(), self.current_first())
    }
}
