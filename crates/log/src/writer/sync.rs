//! Makes frames durable, either in one call or with the fsync on another thread.

use std::io;
use std::sync::Arc;

use super::{Marker, Writer};
use crate::disk::{Disk, DiskFile};
use crate::error::WriteError;
use crate::position::FrameSeq;

/// A sync that has been started. [`SyncTicket::run`] may run on any thread while the writer keeps
/// appending.
#[must_use = "a sync that is begun has to be run and finished"]
pub struct SyncTicket<D: Disk> {
    files: Vec<Arc<D::File>>,
    /// Set if the directory must be synced too.
    dir: Option<D>,
    up_to: FrameSeq,
    /// The first frame of the segment that was current when the sync began.
    named: Option<FrameSeq>,
}

/// The outcome of a [`SyncTicket`].
#[must_use = "the writer learns of a sync only by finish_sync"]
#[derive(Debug)]
pub struct SyncDone {
    result: io::Result<()>,
    up_to: FrameSeq,
    /// The first frame of the segment whose name was synced as well.
    named: Option<FrameSeq>,
}

impl<D: Disk> SyncTicket<D> {
    /// Syncs the files and, if necessary, the directory. Blocks until the disk is done.
    pub fn run(self) -> SyncDone {
        let sync = || {
            for file in &self.files {
                file.sync_data()?;
            }
            self.dir.as_ref().map_or(Ok(()), Disk::sync_dir)
        };
        SyncDone { result: sync(), up_to: self.up_to, named: self.named }
    }
}

impl<D: Disk> Writer<D> {
    /// Writes and syncs everything accepted so far.
    ///
    /// # Errors
    /// [`WriteError::SyncFailed`] is final: the writer rejects all further calls.
    pub fn sync(&mut self) -> Result<(), WriteError> {
        let ticket = self.start_sync()?;
        self.finish_sync(ticket.run())
    }

    /// Writes everything accepted so far and starts a sync of it. Only one sync may run at a time.
    ///
    /// # Panics
    /// If an earlier sync has not been finished.
    pub fn start_sync(&mut self) -> Result<SyncTicket<D>, WriteError> {
        self.write()?;
        Ok(self.start_sync_written())
    }

    /// Like [`Writer::start_sync`], but only for what is written. It works while writes fail.
    ///
    /// # Panics
    /// If an earlier sync has not been finished, or the writer has stopped.
    pub fn start_sync_written(&mut self) -> SyncTicket<D> {
        assert!(!self.sync_running, "one sync runs at a time");
        // The kernel may have dropped the dirty pages, so a second sync could falsely succeed.
        assert!(!self.stopped, "a stopped writer starts no sync");
        let mut files = std::mem::take(&mut self.unsynced);
        if let Some(current) = &self.current
            && self.written > self.durable
        {
            files.push(Arc::clone(&current.file));
        }
        let dir = self.name_unsynced.then(|| self.disk.clone());
        self.sync_running = true;
        self.streams.mark_syncing();
        self.marker.iter_mut().for_each(Marker::on_sync_started);
        SyncTicket { files, dir, up_to: self.written, named: self.current_first() }
    }

    /// Applies the result of a sync.
    ///
    /// # Errors
    /// [`WriteError::SyncFailed`] is final: the writer rejects all further calls.
    /// # Panics
    /// If this writer did not start the sync.
    pub fn finish_sync(&mut self, done: SyncDone) -> Result<(), WriteError> {
        assert!(self.sync_running, "a sync is finished by the writer that started it");
        self.sync_running = false;
        if let Err(source) = done.result {
            self.stopped = true;
            return Err(WriteError::SyncFailed { source });
        }
        assert!(done.up_to >= self.durable, "the durable frame never moves back");
        self.durable = done.up_to;
        self.validate();
        self.streams.mark_durable();
        self.marker.iter_mut().for_each(Marker::on_synced);
        // If a segment was started during the sync, its name still needs one.
        if done.named == self.current_first() {
            self.name_unsynced = false;
        }
        Ok(())
    }

    pub(super) fn current_first(&self) -> Option<FrameSeq> {
        self.current.as_ref().map(|current| current.info.first_seq)
    }
}
