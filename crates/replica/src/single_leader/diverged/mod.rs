//! Diverged archives: log tails that were truncated after a failover.
//!
//! The log crate writes and verifies them. This module lists, displays, compares and reapplies
//! them.

mod diff;
mod reapply;
mod receipt;
mod show;

use std::io;
use std::path::PathBuf;
use std::sync::PoisonError;

use trefoil_config::settings::Settings;
use trefoil_log::{ArchiveError, DirError, DivergedName, FsDisk, RunError, list_diverged};
use trefoil_store::record::DecodeError;

pub use diff::{Diff, KeyDiff, Lost, ValuePreview, Verdict};
pub use reapply::{Reapplied, Reapply};
pub use receipt::{Cut, KEYS_NAMED_MAX, Receipt, file_receipt, mark_dropped, receipts};
pub use show::quoted_part;
pub use show::{crdt_line, line, show};

/// Why an archive can't be read.
#[derive(Debug, thiserror::Error)]
pub enum DivergedError {
    /// There is no archive with this id.
    #[error("there is no diverged archive '{0}'")]
    Unknown(String),
    /// The data directory can't be opened.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// A file can't be read or written.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The archive is damaged.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The checksums are valid, but a record is malformed.
    #[error("a record of the archive can't be read: {0}")]
    Run(#[from] RunError),
    /// An effect is malformed.
    #[error("a record of the archive can't be read: {0}")]
    Effect(#[from] DecodeError),
}

/// Opens the node's data directory for reading archives.
pub fn disk(settings: &Settings) -> Result<FsDisk, DivergedError> {
    let bytes = settings.data_dir.read().unwrap_or_else(PoisonError::into_inner);
    let dir = PathBuf::from(String::from_utf8_lossy(&bytes).into_owned());
    Ok(FsDisk::open_unlocked(&dir)?)
}

/// The id shown to operators: epoch, first LSN and last LSN.
#[must_use]
pub fn id(archive: &str) -> String {
    let numbers = archive.trim_start_matches("diverged-").trim_end_matches(".log");
    let short = |digits: &str| match digits.trim_start_matches('0') {
        "" => "0".to_string(),
        digits => digits.to_string(),
    };
    numbers.split('-').map(short).collect::<Vec<_>>().join("-")
}

/// Finds the archive with this id.
pub fn find(disk: &FsDisk, wanted: &str) -> Result<DivergedName, DivergedError> {
    let mut archives = list_diverged(disk)?.into_iter();
    archives
        .find(|archive| id(&archive.name) == wanted)
        .ok_or_else(|| DivergedError::Unknown(wanted.chars().take(80).collect()))
}
