//! File maintenance that waits for the disk: preparing the next segment, retiring an old one, and
//! syncing the directory.
//!
//! Each step can run on another thread while the writer goes on appending. Only one step may be
//! outstanding, and it must be finished before the log is truncated.

use std::io;

use super::spares::{self, Spare};
use super::{Retained, Writer, WriterOptions};
use crate::damaged::set_damaged_aside;
use crate::disk::Disk;
use crate::error::WriteError;
use crate::position::{FrameSeq, Identity, SegmentNo};
use crate::segment::{SegmentInfo, spare_name};

/// A maintenance step that has been started. [`Upkeep::run`] may run on any thread.
#[must_use = "a step that is started must be run and finished"]
pub struct Upkeep<D: Disk> {
    disk: D,
    identity: Identity,
    options: WriterOptions,
    step: Step<D::File>,
    /// The first frame of the segment that was current at the start.
    current: Option<FrameSeq>,
    /// The first frame of the oldest sealed segment at the start.
    oldest: Option<FrameSeq>,
}

pub(super) enum Step<F> {
    /// Allocates the spare with this number, or continues a partly filled one.
    Prepare(SegmentNo, Option<Spare<F>>),
    /// Removes the segment, or recycles it as the spare with this number.
    Retire(SegmentInfo, Option<SegmentNo>),
    /// Takes the named segment, which is damaged, out of the log.
    SetAside(String),
    SyncNames,
}

/// The result of an [`Upkeep`], for [`Writer::finish_upkeep`].
#[must_use = "the writer learns the result only from finish_upkeep"]
pub struct UpkeepDone<D: Disk> {
    outcome: Outcome<D::File>,
    /// A segment number that was reserved for the step and that no file has.
    unused: Option<SegmentNo>,
    current: Option<FrameSeq>,
    oldest: Option<FrameSeq>,
}

enum Outcome<F> {
    Prepared(Spare<F>),
    /// The oldest segment is gone. Holds its file if that was recycled, and the result of the
    /// directory sync.
    Retired(Option<Spare<F>>, io::Result<()>),
    NamesSynced(io::Result<()>),
    Failed(WriteError),
}

impl<D: Disk> Upkeep<D> {
    /// Does the I/O.
    pub fn run(self) -> UpkeepDone<D> {
        let Upkeep { disk, identity, options, step, current, oldest } = self;
        let (outcome, unused) = match step {
            Step::Prepare(number, filling) => {
                match spares::fill(&disk, number, filling, &options) {
                    Ok(spare) => (Outcome::Prepared(spare), None),
                    Err(source) => {
                        let name = spare_name(number);
                        let error = WriteError::new(&name, options.segment_bytes, source);
                        (Outcome::Failed(error), spares::discard(&disk, number))
                    }
                }
            }
            Step::Retire(info, number) => {
                match spares::retire(&disk, identity, &info, number, &options) {
                    Ok(spare) => {
                        let unused = number.filter(|_| spare.is_none());
                        (Outcome::Retired(spare, disk.sync_dir()), unused)
                    }
                    Err(source) => {
                        (Outcome::Failed(WriteError::new(&info.name(), 0, source)), number)
                    }
                }
            }
            Step::SetAside(name) => match set_damaged_aside(&disk, &name) {
                Ok(()) => (Outcome::Retired(None, disk.sync_dir()), None),
                Err(source) => (Outcome::Failed(WriteError::new(&name, 0, source)), None),
            },
            Step::SyncNames => (Outcome::NamesSynced(disk.sync_dir()), None),
        };
        UpkeepDone { outcome, unused, current, oldest }
    }
}

impl<D: Disk> Writer<D> {
    pub(super) fn upkeep(&self, step: Step<D::File>) -> Upkeep<D> {
        let (disk, options) = (self.disk.clone(), self.options.clone());
        let oldest = self.sealed.front().map(|segment| segment.first_seq);
        Upkeep {
            disk,
            identity: self.identity,
            options,
            step,
            current: self.current_first(),
            oldest,
        }
    }

    /// Starts the next step of [`Writer::prepare`], unless a spare is ready or the log is still
    /// small.
    pub fn start_prepare(&mut self) -> Result<Option<Upkeep<D>>, WriteError> {
        self.check_running()?;
        if !self.is_busy() {
            return Ok(None);
        }
        Ok(self.spares.start_prepare().map(|step| self.upkeep(step)))
    }

    /// Starts making the current segment's name durable, unless it is. The next rotation would
    /// otherwise wait for that.
    pub fn start_sync_names(&self) -> Option<Upkeep<D>> {
        self.name_unsynced.then(|| self.upkeep(Step::SyncNames))
    }

    /// Applies the result of a step, and reports the segment that it retired, if any.
    ///
    /// # Errors
    /// The step can be started again, except after [`WriteError::SyncFailed`], which is final.
    /// # Panics
    /// If another step has retired a segment since this one started to retire it.
    pub fn finish_upkeep(&mut self, done: UpkeepDone<D>) -> Result<Retained, WriteError> {
        let UpkeepDone { outcome, unused, current, oldest } = done;
        self.spares.release(unused);
        let mut retained = Retained::default();
        match outcome {
            Outcome::Prepared(spare) => self.spares.add(spare, &self.options),
            Outcome::Retired(spare, synced) => {
                let retired = self.sealed.pop_front().filter(|it| Some(it.first_seq) == oldest);
                let retired = retired.expect("segments are retired one at a time, oldest first");
                self.voids.forget_before(retired.last_seq.next());
                self.on_names_synced(synced, current)?;
                match spare {
                    Some(spare) => {
                        self.spares.add(spare, &self.options);
                        retained.recycled = 1;
                    }
                    None => retained.removed = 1,
                }
            }
            Outcome::NamesSynced(synced) => self.on_names_synced(synced, current)?,
            Outcome::Failed(error) => return Err(error),
        }
        Ok(retained)
    }

    /// Applies the result of a directory sync that began while the segment starting at frame
    /// `current` was in use.
    pub(super) fn on_names_synced(
        &mut self,
        synced: io::Result<()>,
        current: Option<FrameSeq>,
    ) -> Result<(), WriteError> {
        if let Err(source) = synced {
            self.stopped = true;
            return Err(WriteError::SyncFailed { source });
        }
        self.name_unsynced &= current != self.current_first();
        Ok(())
    }
}
