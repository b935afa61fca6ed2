//! Forced recovery: makes a stopped member the only member of its cluster.

use trefoil_cluster::control::{Recovery, RecoveryError};
use trefoil_log::Disk;

use super::storage::{self, StorageError};
use crate::storage::identity;

/// Why a recovery was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory is not a node's.
    #[error("it has no readable node.id")]
    NoIdentity,
    /// The control log cannot be read or replaced.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The cluster cannot be recovered from this node.
    #[error(transparent)]
    Refused(#[from] RecoveryError),
}

/// Plans the recovery of a stopped node's cluster, and carries it out if `confirm` accepts the
/// plan. Returns whether it did.
///
/// # Errors
/// The node is not a data member, or its directory is unusable.
pub fn recover_cluster<D: Disk>(
    disk: &D,
    wall_ms: u64,
    confirm: impl FnOnce(&Recovery) -> bool,
) -> Result<bool, RecoverError> {
    let identity = identity::read(disk).ok().flatten().ok_or(RecoverError::NoIdentity)?;
    let recovery = Recovery::plan(identity, &storage::read(disk, identity.node)?, wall_ms)?;
    let is_confirmed = confirm(&recovery);
    if is_confirmed {
        storage::install(disk, identity.node, &recovery.log)?;
    }
    Ok(is_confirmed)
}
