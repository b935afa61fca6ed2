//! Keeps a small log small on disk.
//!
//! A writer's first segment starts with `first_bytes` and doubles in place whenever it is half
//! full. Spares are kept only once half a regular segment has been written, so a busy log has the
//! same files as if it had started at full size. Until there is a first segment, its file is kept
//! ready, so that an idle follower can be promoted on a full disk.

use super::{Allocate, Writer};
use crate::disk::{Disk, DiskFile, write_all_at};
use crate::error::WriteError;

/// The most zeros that [`Writer::fill_ahead`] writes at once. The next sync waits for them.
const FILL_BYTES: u64 = 128 << 10;

impl<D: Disk> Writer<D> {
    /// Whether this writer has written enough to need whole segments and spares.
    pub(super) fn is_busy(&self) -> bool {
        let half = self.options.segment_bytes / 2;
        self.was_busy || self.current.as_ref().is_some_and(|it| it.info.bytes >= half)
    }

    /// Whether [`Writer::grow_ahead`] or [`Writer::start_prepare`] has work.
    pub fn wants_room(&self) -> bool {
        let needs_spare = self.is_busy() || self.current.is_none();
        self.is_growth_due() || (needs_spare && self.spares.ready_bytes() == 0)
    }

    fn is_growth_due(&self) -> bool {
        self.current.as_ref().is_some_and(|it| {
            it.capacity < self.options.segment_bytes && it.info.bytes > it.capacity / 2
        })
    }

    /// Extends the current segment if it is small and half full, or reserves the first one. This
    /// allocates, but does not sync.
    ///
    /// # Errors
    /// The segment is as it was, and the call can be repeated.
    pub fn grow_ahead(&mut self) -> Result<(), WriteError> {
        self.check_running()?;
        if self.current.is_none() && !self.is_busy() {
            let first = self.spares.take(0, self.options.first_bytes)?;
            self.spares.put_back(first);
        }
        if self.is_growth_due() { self.grow(0) } else { Ok(()) }
    }

    /// Gives [`Allocate::ZeroFill`] to a segment that started small, and so was never a filled
    /// spare: writes a slice of zeros after the frames whenever they have used up the last one.
    pub(super) fn fill_ahead(&mut self) {
        if self.options.allocate == Allocate::ZeroFill
            && !self.was_busy
            && let Some(current) = &mut self.current
            && current.filled_bytes < current.written_bytes
        {
            let count = FILL_BYTES.min(current.capacity - current.written_bytes);
            current.filled_bytes = current.written_bytes + count;
            // These bytes read as zeros already, so a failure only makes syncs slower.
            _ = write_all_at(&*current.file, &vec![0; count as usize], current.written_bytes);
        }
    }

    /// Whether the current segment can be extended to take a frame.
    pub(super) fn can_grow_for(&self, frame_bytes: u64) -> bool {
        self.current.as_ref().is_some_and(|it| {
            it.version >= self.version && it.info.bytes + frame_bytes <= self.options.segment_bytes
        })
    }

    /// Doubles the current segment, or extends it further if a frame needs that.
    pub(super) fn grow(&mut self, frame_bytes: u64) -> Result<(), WriteError> {
        let Some(current) = &mut self.current else { return Ok(()) };
        let needed = current.info.bytes + frame_bytes;
        let size = needed.max(2 * current.capacity).min(self.options.segment_bytes);
        if let Err(source) = current.file.preallocate(size) {
            // A partial allocation would keep the disk full. If it stays, the next attempt uses it.
            if current.file.size().is_ok_and(|now| now > current.capacity) {
                let _ = current.file.truncate(current.capacity);
            }
            return Err(WriteError::new(&current.info.name(), size - current.capacity, source));
        }
        current.capacity = size;
        self.validate();
        Ok(())
    }
}
