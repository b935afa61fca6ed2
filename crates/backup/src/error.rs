//! Why a backup operation failed.

use std::io;
use std::path::PathBuf;

/// The result of a backup operation.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a backup operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location is malformed, unreachable or refuses access.
    #[error("cannot access {location}: {cause}")]
    Access {
        /// The location as the operator wrote it, without credentials.
        location: String,
        /// The store's error.
        cause: io::Error,
    },
    /// A file does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// A file is shorter than its header or manifest says.
    #[error("{0} is truncated")]
    Truncated(String),
    /// A file fails its checksum, or its content is invalid.
    #[error("{0} is damaged")]
    Damaged(String),
    /// A newer release wrote a file.
    #[error("{0} has backup format version {1}; use the newer release that wrote it")]
    Version(String, u32),
    /// The key file cannot be used.
    #[error("cannot use the backup key file {}: {cause}", path.display())]
    KeyFile {
        /// The key file.
        path: PathBuf,
        /// The reason, which never quotes the file.
        cause: String,
    },
    /// A file is intact, but does not fit the keys.
    #[error("{0} {1}")]
    Key(String, KeyProblem),
    /// The location has neither backups nor log.
    #[error("there are no backups in {0}")]
    Empty(String),
    /// The location belongs to another cluster.
    #[error("{0} holds backups of another cluster; give each cluster its own location")]
    OtherCluster(String),
    /// A restore was to start a cluster whose `backup-to` is in use.
    #[error(
        "backup-to {0} already has backups, which may be newer than those in restore-from. To \
         continue from them, set restore-from to {0} too; otherwise use an empty backup-to"
    )]
    ArchiveInUse(String),
    /// The list of restored clusters cannot be used. The location has these branches.
    #[error(
        "restored/list is missing or damaged, so the default branch is unknown. Write it again \
         with `trefoil backup choose --branch NAME`; the branches are {0}"
    )]
    LineageLost(String),
    /// A restore from the default branch failed, and other clusters have branches too.
    #[error(
        "{cause}. This is the default branch, {default}; to restore another, pass --branch or \
         restore-point branch= with one of: {others}"
    )]
    InDefaultBranch {
        /// Why the restore failed.
        cause: Box<Error>,
        /// The default branch.
        default: String,
        /// The other branches.
        others: String,
    },
    /// A stream has these branches, and none has been chosen.
    #[error(
        "the archive has forked, because a node was rolled back or copied. Branch {0}. Pass one as \
         --branch, or make it the default with `trefoil backup choose`"
    )]
    Forked(String),
    /// One branch has records of two histories.
    #[error("{0} mixes two histories, because a node was rolled back or copied: {1}")]
    Mixed(String, String),
    /// Each attempt to replace a file has read other content than it expected.
    #[error(
        "{0} had new content at every attempt to replace it. Stop any copy of a node that uses \
         this location and bypass any cache in front of the store; then try again"
    )]
    Contended(String),
    /// The requested point is not in the location.
    #[error("{0}. `trefoil backup list` shows what can be restored")]
    NoSuchPoint(String),
    /// The restore would overwrite files.
    #[error("{} is not empty; restore into a new directory", .0.display())]
    NotEmpty(PathBuf),
    /// The topology of the new cluster is invalid or does not fit the backup.
    #[error("{0}")]
    Topology(String),
    /// The node could not deliver its data.
    #[error("{0}")]
    Source(String),
    /// The data could not be written to the local disk or loaded from it.
    #[error("cannot rebuild the data: {0}")]
    Rebuild(Box<dyn std::error::Error + Send + Sync>),
}

/// Why a file does not fit the keys.
#[derive(Clone, Debug, thiserror::Error)]
pub enum KeyProblem {
    /// The file is encrypted with the key that has this id, and there is no key file.
    #[error("is encrypted with key {0}; pass its key file as --backup-key-file")]
    NoKeyFile(String),
    /// The key file lacks the key with this id.
    #[error("is encrypted with key {0}, which is not in the key file; add that key to it")]
    UnknownKey(String),
    /// The file is not encrypted, and the key file does not allow that.
    #[error(
        "is not encrypted and so cannot be authenticated; to accept files from before the key was \
         set, add the line `unencrypted` to the end of the key file"
    )]
    Unencrypted,
}

impl Error {
    pub(crate) fn rebuild(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        Error::Rebuild(cause.into())
    }
}
