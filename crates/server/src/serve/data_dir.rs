//! Opens the data directory: locks it, checks the flags against its manifest, and loads the identity.

use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use anyhow::{Context as _, Result, bail};
use trefoil_config::settings::Settings;
use trefoil_log::{FsDisk, Identity, resume_if_interrupted};
use trefoil_replica::data_dir::save_identity;
use trefoil_replica::manifest::{Manifest, ManifestError, reconcile};

use crate::clock::wall_ms;
use crate::control::recorded_regions;
use crate::identity;

/// A locked data directory that fits the settings.
pub(crate) struct DataDir {
    pub(crate) disk: FsDisk,
    pub(crate) identity: Identity,
    /// To be written once the data has been loaded.
    pub(crate) manifest: Manifest,
}

impl DataDir {
    /// Opens the directory and completes `settings` with the stored topology and policies.
    pub(crate) fn open(settings: &Settings) -> Result<DataDir> {
        let disk = FsDisk::open(&path(settings))?;
        let mut manifest = check_flags(&disk, settings)?;
        check_owner(disk.dir(), &manifest)?;
        trefoil_migrate::first_start::discard_incomplete(&disk)?;
        if resume_if_interrupted(&disk, |identity| save_identity(&disk, identity))?.is_some() {
            tracing::info!("completed a full sync that the last shutdown had interrupted");
        }
        let identity = identity::load_or_create(&disk)?;
        manifest.node = Some(identity.node);
        Ok(DataDir { disk, identity, manifest })
    }
}

/// Checks the settings against a directory without changing it.
pub(crate) fn check_flags(disk: &FsDisk, settings: &Settings) -> Result<Manifest> {
    reconcile(disk, settings, wall_ms(), || never_had_region(disk))
        .and_then(|manifest| check_inferred_name(disk, manifest))
        .with_context(|| format!("cannot start on {}; nothing was changed", disk.dir().display()))
}

/// Whether the control log records starts of this node, and none of them with a `--region`.
fn never_had_region(disk: &FsDisk) -> bool {
    let Some(identity) = identity::of_dir(disk.dir()) else { return false };
    let names = recorded_regions(disk, identity.node);
    !names.is_empty() && names.iter().all(String::is_empty)
}

/// The log shows only a member's position in the list. Its name is in the control log.
fn check_inferred_name(disk: &FsDisk, manifest: Manifest) -> Result<Manifest, ManifestError> {
    let given = manifest.value("region").to_owned();
    let is_inferred = manifest.node.is_none() && !manifest.is_live() && !given.is_empty();
    let Some(identity) = identity::of_dir(disk.dir()).filter(|_| is_inferred) else {
        return Ok(manifest);
    };
    let names = recorded_regions(disk, identity.node);
    match names.last() {
        Some(name) if !names.contains(&given) => Err(ManifestError::Contradiction {
            flag: "region",
            given,
            stored: format!("the data of {name:?}"),
            remedy: "Start it once with the flags that it last ran with".into(),
        }),
        _ => Ok(manifest),
    }
}

fn check_owner(dir: &Path, manifest: &Manifest) -> Result<()> {
    match manifest.node {
        Some(owner) if identity::of_dir(dir).is_none_or(|found| found.node != owner) => bail!(
            "{0} belongs to node {owner}, but {0}/node.id is damaged, missing or names another \
             node; restore it from a copy of this directory",
            dir.display()
        ),
        _ => Ok(()),
    }
}

fn path(settings: &Settings) -> PathBuf {
    let bytes = settings.data_dir.read().unwrap_or_else(PoisonError::into_inner);
    PathBuf::from(String::from_utf8_lossy(&bytes).into_owned())
}
