//! Checks a node's flags against its data directory, without changing any file.

use std::path::{Path, PathBuf};

use trefoil_config::settings::Settings;
use trefoil_log::Disk;
use trefoil_membership::StoredError;

use crate::control::storage::recorded_regions;
use crate::storage::identity;
use crate::storage::manifest::{Manifest, ManifestError, reconcile};

/// The flags do not fit the data directory.
#[derive(Debug, thiserror::Error)]
#[error("cannot start on {}; nothing was changed", dir.display())]
pub struct FlagsError {
    dir: PathBuf,
    source: ManifestError,
}

impl FlagsError {
    /// Whether the cause is a damaged or missing file, and not a flag.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        use ManifestError::{Damaged, Members, NoMembers};
        matches!(self.source, Damaged | NoMembers | Members(StoredError::Damaged))
    }
}

/// Completes `settings` with the stored topology and policies, and returns the manifest that the
/// directory should now have. `dir` names the directory in the error.
///
/// # Errors
/// A flag contradicts the directory, or its manifest cannot be read.
pub fn check_flags<D: Disk>(
    disk: &D,
    dir: &Path,
    settings: &Settings,
    wall_ms: u64,
) -> Result<Manifest, FlagsError> {
    reconcile(disk, settings, wall_ms, || never_had_region(disk))
        .and_then(|manifest| check_inferred_name(disk, manifest))
        .map_err(|source| FlagsError { dir: dir.to_owned(), source })
}

/// The `--region` of each start of this node that the control log records.
fn past_regions<D: Disk>(disk: &D) -> Vec<String> {
    let identity = identity::read(disk).ok().flatten();
    identity.map_or_else(Vec::new, |identity| recorded_regions(disk, identity.node))
}

fn never_had_region<D: Disk>(disk: &D) -> bool {
    let names = past_regions(disk);
    !names.is_empty() && names.iter().all(String::is_empty)
}

/// The log shows only a member's position in the list. Its name is in the control log.
fn check_inferred_name<D: Disk>(disk: &D, manifest: Manifest) -> Result<Manifest, ManifestError> {
    let given = manifest.value("region").to_owned();
    let is_inferred = manifest.node.is_none() && !manifest.is_live() && !given.is_empty();
    if !is_inferred {
        return Ok(manifest);
    }
    let names = past_regions(disk);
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
