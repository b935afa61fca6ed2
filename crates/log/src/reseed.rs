//! Reseeding: replaces all of a node's data with a received snapshot (a full sync), or with an
//! empty data set.
//!
//! [`Reseed::begin`] verifies the snapshot and records the plan in the marker file `reseed`. That
//! is the commit point: a node that finds the marker at startup completes the plan
//! ([`resume_if_interrupted`]) before it reads anything else. The replacement is therefore atomic
//! across a power loss: either all the old data remains, or the snapshot has replaced it.
//!
//! The steps, in order:
//! * The old log and snapshots are renamed to `aside-<number>-<old name>`, or removed.
//! * The snapshot is marked as a seed and gets its final name. Any log segments that came with it
//!   then get theirs.
//! * The node adopts the identity of the new history.
//! * The marker is removed.
//!
//! Archives from earlier repairs and truncations are kept.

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

/// How to dispose of the old log and snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OldData {
    /// Set them aside. They belong to another history, and may be its only copy.
    Aside,
    /// Remove them. They are an earlier state of the same history.
    Remove,
}

/// The data and identity that replace a node's current ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replacement {
    /// The file name of a fully received snapshot, with any [`Attachment`]. `None` leaves the node
    /// empty.
    pub part: Option<String>,
    /// The node's identity after the replacement.
    pub identity: Identity,
    /// The highest epoch that the node knows to have been used. It will not be reused.
    pub used_epoch: Epoch,
    /// What to do with the existing files.
    pub old: OldData,
}

/// A replacement that did not begin, or was not completed.
#[derive(Debug, Error)]
pub enum ReseedError {
    /// The received snapshot is unusable. Nothing was changed, except possibly its header.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// An I/O error. If the replacement had begun, complete it with [`resume_if_interrupted`].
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
    /// Verifies the snapshot and writes the marker. The old log's writer and any snapshot in
    /// progress must have stopped.
    ///
    /// # Errors
    /// The replacement has not begun, unless the last step failed. In that case the next startup
    /// completes it.
    pub fn begin(disk: &D, with: &Replacement) -> Result<Reseed<D>, ReseedError> {
        // An earlier attempt may have staged the log of another snapshot.
        staging::discard(disk)?;
        let begun = Reseed::stage_and_mark(disk, with);
        if begun.is_err() && !is_reseeding(disk).unwrap_or(true) {
            // The first error is the one to report. The next start or attempt removes any files
            // that remain.
            _ = staging::discard(disk);
        }
        begun
    }

    fn stage_and_mark(disk: &D, with: &Replacement) -> Result<Reseed<D>, ReseedError> {
        let (mut seed, mut older) = (None, OlderRecords::default());
        if let Some(part) = &with.part {
            older = staging::detach(disk, part, with.identity)?;
            seed = Some((part.clone(), own(disk, part, with.identity)?.end_lsn));
            // A crash must not keep the marker without the file that it names.
            disk.sync_dir()?;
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

    /// Performs the replacement. `adopt` must make the new identity durable. It must be idempotent,
    /// because it may be called again with the same identity.
    ///
    /// # Errors
    /// The old data may be gone. The only way forward is [`resume_if_interrupted`].
    pub fn finish(
        self,
        adopt: impl FnOnce(Identity) -> io::Result<()>,
    ) -> Result<Option<SnapshotName>, ReseedError> {
        let Reseed { disk, marker, .. } = self;
        keep_used_epoch(&disk, marker.used_epoch)?;
        if disk.list()?.iter().any(|name| original(name) == LOG_END) {
            reset_log_end(&disk, marker.identity)?;
        }
        let snapshot = marker.seed.as_ref().map(|(_, end_lsn)| SnapshotName::ending_at(*end_lsn));
        match &marker.seed {
            // The snapshot has its final name, so the old data is already gone.
            Some((part, _)) if !disk.list()?.contains(part) => {
                let name = snapshot.as_ref().map_or("", |snapshot| &snapshot.name);
                disk.open(name)?;
                // The name may not be durable yet. If a crash undid it, the next start would take
                // the published segments for old data.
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

/// The result of a completed replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reseeded {
    /// The snapshot that holds the node's data, if any.
    pub snapshot: Option<SnapshotName>,
    /// The node's new identity.
    pub identity: Identity,
}

/// Whether a replacement has begun and is unfinished.
pub fn is_reseeding<D: Disk>(disk: &D) -> io::Result<bool> {
    Marker::is_there(disk)
}

/// Completes an interrupted replacement. This is the first step of startup. If there is none,
/// removes any staged log and returns `None`.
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

/// Durably records that `epoch` was used, so that it stays known after the data that mentions it is
/// gone.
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

/// The highest epoch used by data that has since been removed.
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
