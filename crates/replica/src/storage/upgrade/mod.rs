//! Brings a data directory below the previous release's feature level up to that level.
//!
//! Such a directory cannot be upgraded node by node (docs/upgrades.md). A starting node takes these
//! steps:
//!
//! 1. It dials the [`stored_peers`], and exits with [`OldPeer`] if one runs an older release.
//! 2. It loads the directory, allowing for the files that older releases did not write or maintain.
//! 3. It writes those files, and stores the level ([`finish`]).
//!
//! A directory without a manifest takes the same steps, whether it is new, restored or damaged.
//!
//! Logs and snapshots are not converted. A region or leaderless node can hold records that its
//! peers lack, so it cannot rewrite them alone. The readers accept every format version instead.
//!
//! Invariants: step 1 changes no file; the level is stored last, so a crash repeats the steps.

mod infer;
mod peers;
#[cfg(test)]
mod tests;

use std::io;

use trefoil_clock::FeatureLevel;
use trefoil_cluster::feature_level::Levels;
use trefoil_log::control::CONTROL_LOG_COPY;
use trefoil_log::{Disk, LOG_END, LOG_END_COPY, mirror};

use crate::control::storage::FENCED_FILE;
use crate::repair::rejoin::state::{REPLICATED, SmallFiles};
use crate::storage::data_dir::{GENERATION, load_generation, parse_generation};
use crate::storage::manifest::{self, Manifest, ManifestError, ManifestFile};
use crate::storage::metadata;

pub(in crate::storage) use infer::{check_inferred_name, infer_manifest};
pub use peers::{OldPeer, StoredPeer, stored_peers};

/// From this level on, a node has a derived `maxmemory`.
const MEMORY_LIMIT_SINCE: FeatureLevel = FeatureLevel(3);
/// From this level on, every member records the losses of its log, and maintains `node.replicated`.
const LOSS_DETECTION_SINCE: FeatureLevel = FeatureLevel(4);

/// Whether the stored level was its cluster's, and not just the one that [`finish`] will store.
#[must_use]
pub fn has_level(manifest: &Manifest) -> bool {
    manifest.levels.agreed >= FeatureLevel::PREVIOUS
}

/// Whether the node may have run without a derived `maxmemory`, so that its data can exceed that.
#[must_use]
pub fn lacked_memory_limit(manifest: &Manifest) -> bool {
    manifest.levels.agreed < MEMORY_LIMIT_SINCE
}

/// Whether every member has kept track of the records that it has lost. Otherwise a follower's log
/// does not prove which records were acknowledged.
#[must_use]
pub fn members_know_their_losses(manifest: &Manifest) -> bool {
    manifest.levels.agreed >= LOSS_DETECTION_SINCE
}

/// Restores the damaged, missing and outdated small files of a stopped node from their copies, and
/// passes a warning for each to `warn`. The directory must be locked.
///
/// # Errors
/// A file cannot be written, or both it and its copy are damaged (`InvalidData`).
pub fn restore_small_files<D: Disk>(disk: &D, warn: impl FnMut(String)) -> io::Result<()> {
    mirror::forget(disk);
    let stored = match Manifest::read(disk) {
        // The directory belongs to a newer release, and the caller is about to refuse it.
        Err(ManifestError::Version(_) | ManifestError::Level(_)) => return Ok(()),
        stored => stored.ok().flatten(),
    };
    let verified = mirror::verified(disk, manifest::FILE).ok().flatten();
    let manifest = verified.and_then(|bytes| manifest::decode(&bytes).ok()).or(stored);
    if !manifest.is_some_and(|it| it.has_copies_and_end_mark()) {
        remove_outdated_copies(disk)?;
    }
    metadata::restore(disk, warn)
}

/// Removes the copies of files that an older release may have changed without them.
fn remove_outdated_copies<D: Disk>(disk: &D) -> io::Result<()> {
    let names = disk.list()?;
    let exists = |name| names.iter().any(|it| it == name);
    // Its `trefoil cluster recover` removes this marker without starting the node.
    if !exists(FENCED_FILE) {
        mirror::remove_copy(disk, FENCED_FILE)?;
    }
    // Every release raises the generation at each start.
    let copied = mirror::verified(disk, GENERATION).ok().flatten().unwrap_or_default();
    let copied = parse_generation(&String::from_utf8_lossy(&copied)).unwrap_or(0);
    let has_run = load_generation(disk).is_ok_and(|generation| generation > copied);
    let was_set_aside = copied > 0 && !exists(GENERATION) && !exists(manifest::FILE);
    if !has_run && !was_set_aside {
        return Ok(());
    }
    for name in [CONTROL_LOG_COPY, LOG_END_COPY, LOG_END].into_iter().filter(|name| exists(*name)) {
        disk.remove(name)?;
        disk.sync_dir()?;
    }
    // The generation goes last, so that the next start completes an interrupted run.
    metadata::FILES.into_iter().rev().try_for_each(|name| mirror::remove_copy(disk, name))
}

/// Stores the manifest of a starting node, at the previous release's level or above.
///
/// Call it once the data has loaded, which writes the end mark. At that level a directory without
/// the mark counts as damaged.
///
/// # Errors
/// The directory cannot be written.
pub fn finish<D: Disk + 'static>(disk: D, mut manifest: Manifest) -> io::Result<ManifestFile> {
    let Levels { required, agreed } = manifest.levels;
    if agreed < LOSS_DETECTION_SINCE {
        // A release that ignores this file may have acknowledged writes that no peer has.
        disk.store(REPLICATED, None)?;
        metadata::protect(&disk);
    }
    manifest.levels = Levels {
        required: required.max(FeatureLevel::PREVIOUS),
        agreed: agreed.max(FeatureLevel::PREVIOUS),
    };
    ManifestFile::create(disk, manifest)
}
