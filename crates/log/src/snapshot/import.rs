//! Installs a snapshot that was received from another node. Such a snapshot is called a seed.
//!
//! The local log has none of the records that produced a seed's state. The marker file
//! `seeded-<end LSN>` records that those from the snapshot's start to its end are still to be
//! replicated from the same node. Nothing is served until they have arrived (safety rule 13).
//! Without the marker, a log that ends before a snapshot's end has lost records.
//!
//! Invariants:
//! * The marker is durable before the snapshot gets its final name.
//! * A file gets that name only if all its pieces are intact.

use std::io;

use trefoil_clock::Lsn;

use super::catalog::{SnapshotName, snapshot_name};
use super::reader::{SnapshotError, SnapshotReader};
use crate::disk::{Disk, DiskFile, write_all_at};
use crate::position::Identity;
use crate::segment::digits_between;

const MARK: &str = "seeded-";

fn mark_name(end: Lsn) -> String {
    format!("{MARK}{:020}", end.0)
}

pub(crate) fn is_seed_mark(name: &str) -> bool {
    digits_between(name, MARK, "").is_some()
}

/// Verifies a received file in full, writes `identity` into its header, and installs it as a seed.
/// It is safe to retry.
///
/// # Errors
/// The file keeps its old name, and may have to be received again.
pub fn import_snapshot<D: Disk>(
    disk: &D,
    part: &str,
    identity: Identity,
) -> Result<SnapshotName, SnapshotError> {
    let snapshot = own(disk, part, identity)?;
    place(disk, part, &snapshot)?;
    Ok(snapshot)
}

/// Verifies a received file in full, and durably writes `identity` into its header.
pub(crate) fn own<D: Disk>(
    disk: &D,
    part: &str,
    identity: Identity,
) -> Result<SnapshotName, SnapshotError> {
    let reader = SnapshotReader::open(disk, part)?;
    reader.verify()?;
    let header = super::SnapshotHeader { identity, ..reader.header().clone() };
    let file = disk.open(part)?;
    // The identity has a fixed length, so nothing after the header moves.
    write_all_at(&file, &header.encode(), 0).map_err(|partial| partial.source)?;
    file.sync_data()?;
    let end_lsn = reader.footer().end.lsn;
    Ok(SnapshotName { end_lsn, name: snapshot_name(end_lsn) })
}

/// Creates the seed marker, then gives a verified file its final name.
pub(crate) fn place<D: Disk>(disk: &D, part: &str, snapshot: &SnapshotName) -> io::Result<()> {
    match disk.create(&mark_name(snapshot.end_lsn)) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => disk.sync_dir()?,
    }
    disk.rename(part, &snapshot.name)?;
    disk.sync_dir()
}

/// The end LSN of the latest seed, if records up to it may still be missing.
pub fn seeded_until<D: Disk>(disk: &D) -> io::Result<Option<Lsn>> {
    let names = disk.list()?;
    Ok(names.iter().filter_map(|name| digits_between(name, MARK, "")).max().map(Lsn))
}

/// Removes the seed markers. Call it once the log is durable up to their end LSNs.
pub fn forget_seeds<D: Disk>(disk: &D) -> io::Result<()> {
    let names = disk.list()?;
    let marks: Vec<_> = names.iter().filter(|name| is_seed_mark(name)).collect();
    for mark in &marks {
        disk.remove(mark)?;
    }
    if marks.is_empty() { Ok(()) } else { disk.sync_dir() }
}
