//! Checks a node's flags against its data directory, without changing any file.

use std::path::{Path, PathBuf};

use trefoil_config::settings::Settings;
use trefoil_log::Disk;
use trefoil_membership::StoredError;

use crate::storage::manifest::{Manifest, ManifestError, reconcile};
use crate::storage::upgrade;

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
    reconcile(disk, settings, wall_ms, || upgrade::infer_manifest(disk, settings))
        .and_then(|manifest| upgrade::check_inferred_name(disk, manifest))
        .map_err(|source| FlagsError { dir: dir.to_owned(), source })
}
