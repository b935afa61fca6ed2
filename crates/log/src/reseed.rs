//! Replaces all data of a node by a snapshot that it received, or by nothing.
//!
//! [`Reseed::begin`] checks the snapshot and writes down, in the file `reseed`, what is to be done. From
//! then on it will be done: a start that finds that file goes on ([`resume_if_interrupted`]) before it
//! looks at anything else. So the power may fail at any time: either all old data is there, or it is gone
//! and the snapshot is there.
//!
//! In order: the old log and snapshots are renamed to `aside-<number>-<old name>` or removed; the snapshot
//! gets its name, as a seed, and so does any older log that came with it; the node adopts the identity of
//! the new history; the file `reseed` goes.
//! Archives of earlier repairs and cuts stay.

mod aside;
mod attachment;
mod marker;
mod staging;

use std::io;

use thiserror::Error;
use trefoil_clock::{Epoch, Lsn};

pub use self::aside::{Aside, list_aside, remove_aside};
pub use self::attachment::Attachment;
use self::marker::Marker;
pub use self::staging::OlderRecords;
use crate::disk::Disk;
use crate::end_mark::{LOG_END, reset_log_end};
use crate::mirror::{Scrubbed, original};
use crate::position::Identity;
use crate::segment::digits_between;
use crate::snapshot::{SnapshotError, SnapshotName, own, place};

const USED_EPOCH: &str = "used-epoch-";

/// What becomes of the old log and snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OldData {
    /// They are put aside: they are of another history, which nobody else may have.
    Aside,
    /// They are removed: they are an earlier state of the same history.
    Remove,
}

/// By what a node's data is replaced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replacement {
    /// The file of a snapshot that was received whole, with any [`Attachment`]; `None`: by nothing.
    pub part: Option<String>,
    /// Who the node is from then on.
    pub identity: Identity,
    /// The highest epoch that the node knows to have been used: it will not use it again.
    pub used_epoch: Epoch,
    /// What becomes of what there was.
    pub old: OldData,
}

/// A replacement that did not begin, or was not completed.
#[derive(Debug, Error)]
pub enum ReseedError {
    /// The received snapshot cannot be used. Nothing was changed but perhaps its header.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The disk refused. If the replacement had begun, go on with it: [`resume_if_interrupted`].
    #[error("the data could not be replaced: {0}")]
    Io(#[from] io::Error),
    /// The file `reseed` is damaged.
    #[error(
        "the file `reseed`, which tracks an unfinished full sync, is damaged. Restore the data \
         directory from a backup, or start with an empty one"
    )]
    Marker,
}

/// A replacement that has begun.
#[must_use = "a replacement that has begun has to be finished"]
pub struct Reseed<D: Disk> {
    disk: D,
    marker: Marker,
    older: OlderRecords,
}

impl<D: Disk> Reseed<D> {
    /// Checks everything and begins. The writer of the old log, and whoever takes snapshots, is gone.
    ///
    /// # Errors
    /// Nothing has begun, unless the disk failed at the very last step; then a start completes it.
    pub fn begin(disk: &D, with: &Replacement) -> Result<Reseed<D>, ReseedError> {
        // An earlier attempt may have staged the log of another snapshot.
        staging::discard(disk)?;
        let begun = Reseed::stage_and_mark(disk, with);
        if begun.is_err() && !is_reseeding(disk).unwrap_or(true) {
            // The first error is the one to report. The next start or attempt removes any files that remain.
            _ = staging::discard(disk);
        }
        begun
    }

    fn stage_and_mark(disk: &D, with: &Replacement) -> Result<Reseed<D>, ReseedError> {
        let (mut seed, mut older) = (None, OlderRecords::default());
        if let Some(part) = &with.part {
            older = staging::detach(disk, part, with.identity)?;
            seed = Some((part.clone(), own(disk, part, with.identity)?.end_lsn));
        }
        let aside = match with.old {
            OldData::Aside => Some(aside::unused_number(disk)?),
            OldData::Remove => None,
        };
        let Replacement { identity, used_epoch, .. } = *with;
        let marker = Marker { identity, used_epoch, seed, aside };
        marker.write(disk)?;
        Ok(Reseed { disk: disk.clone(), marker, older })
    }

    /// The records from before the snapshot's start that the new log will have.
    #[must_use]
    pub fn older_records(&self) -> &OlderRecords {
        &self.older
    }

    /// Does it. `adopt` makes the new identity durable; it may be called again with the same one.
    ///
    /// # Errors
    /// The old data may be gone: only [`resume_if_interrupted`] helps.
    pub fn finish(
        self,
        adopt: impl FnOnce(Identity) -> io::Result<()>,
    ) -> Result<Option<SnapshotName>, ReseedError> {
        let Reseed { disk, marker, .. } = self;
        keep_used_epoch(&disk, marker.used_epoch)?;
        if disk.list()?.iter().any(|name| name == LOG_END) {
            reset_log_end(&disk, marker.identity)?;
        }
        let snapshot = marker.seed.as_ref().map(|(_, end_lsn)| SnapshotName::ending_at(*end_lsn));
        match &marker.seed {
            // It has its name already, so the old data is gone for certain.
            Some((part, _)) if !disk.list()?.contains(part) => {
                let name = snapshot.as_ref().map_or("", |snapshot| &snapshot.name);
                disk.open(name)?;
                // The name may not be durable yet. If a crash undid it, the next start would take the published
                // segments for old data.
                if staging::has_files(&disk)? {
                    disk.sync_dir()?;
                }
            }
            seed => {
                aside::clear(&disk, marker.aside, seed.as_ref().map(|(part, _)| part.as_str()))?;
                if let (Some((part, _)), Some(snapshot)) = (seed, &snapshot) {
                    place(&disk, part, snapshot)?;
                }
            }
        }
        staging::publish(&disk)?;
        adopt(marker.identity)?;
        Marker::remove(&disk)?;
        Ok(snapshot)
    }
}

/// What a completed replacement left.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reseeded {
    /// The snapshot that is the node's data now.
    pub snapshot: Option<SnapshotName>,
    /// Who the node is now.
    pub identity: Identity,
}

/// Whether a replacement was begun and is not complete.
pub fn is_reseeding<D: Disk>(disk: &D) -> io::Result<bool> {
    Marker::is_there(disk)
}

/// Completes a replacement that was begun: the first thing that a start does. `None`: there was none, and
/// any log that was staged for one is removed.
pub fn resume_if_interrupted<D: Disk>(
    disk: &D,
    adopt: impl FnOnce(Identity) -> io::Result<()>,
) -> Result<Option<Reseeded>, ReseedError> {
    let Some(marker) = Marker::read(disk)? else {
        staging::discard(disk)?;
        return Ok(None);
    };
    let identity = marker.identity;
    let older = OlderRecords::default();
    let snapshot = Reseed { disk: disk.clone(), marker, older }.finish(adopt)?;
    Ok(Some(Reseeded { snapshot, identity }))
}

/// Notes that an epoch was used, for a time when nothing else tells of it.
pub fn keep_used_epoch<D: Disk>(disk: &D, epoch: Epoch) -> io::Result<()> {
    if used_epoch(disk)? >= epoch {
        return Ok(());
    }
    create_markers(disk, epoch)?;
    for name in disk.list()? {
        if digits_between(original(&name), USED_EPOCH, "").is_some_and(|older| older < epoch.0) {
            disk.remove(&name)?;
        }
    }
    Ok(())
}

fn markers(epoch: Epoch) -> [String; 2] {
    ["", ".copy"].map(|suffix| format!("{USED_EPOCH}{:020}{suffix}", epoch.0))
}

fn create_markers<D: Disk>(disk: &D, epoch: Epoch) -> io::Result<()> {
    for name in markers(epoch) {
        match disk.create(&name) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    disk.sync_dir()
}

/// Restores the marker of the used epoch from its copy, or the copy from the marker.
pub fn scrub_used_epoch<D: Disk>(disk: &D) -> Scrubbed {
    let mut was_damaged = false;
    let result = disk.list().and_then(|names| {
        let epochs = names.iter().filter_map(|name| digits_between(original(name), USED_EPOCH, ""));
        let Some(epoch) = epochs.max().map(Epoch) else { return Ok(()) };
        let [has_marker, has_copy] = markers(epoch).map(|name| names.contains(&name));
        // The copy is also missing after an upgrade, and while another thread creates both.
        was_damaged = !has_marker;
        if has_marker && has_copy { Ok(()) } else { create_markers(disk, epoch) }
    });
    Scrubbed { was_damaged, error: result.err().map(|error| error.to_string()) }
}

/// The highest epoch that was used by data which is not there any more.
pub fn used_epoch<D: Disk>(disk: &D) -> io::Result<Epoch> {
    let names = disk.list()?;
    let epochs = names.iter().filter_map(|name| digits_between(original(name), USED_EPOCH, ""));
    Ok(Epoch(epochs.max().unwrap_or_default()))
}

impl SnapshotName {
    fn ending_at(end_lsn: Lsn) -> SnapshotName {
        SnapshotName { end_lsn, name: crate::snapshot::snapshot_name(end_lsn) }
    }
}
