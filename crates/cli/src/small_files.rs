//! Restores the small files of a stopped node before a tool reads them.

use std::path::Path;

use anyhow::{Context as _, Result};
use trefoil_log::FsDisk;
use trefoil_replica::storage::{identity, upgrade};

/// Does nothing if `dir` is not a data directory or cannot be locked. The caller reports that.
pub(crate) fn restore(dir: &Path) -> Result<()> {
    let Some(disk) = identity::of_dir(dir).and_then(|_| FsDisk::open(dir).ok()) else {
        return Ok(());
    };
    let dir = dir.display();
    upgrade::restore_small_files(&disk, |warning| eprintln!("warning: {dir}: {warning}"))
        .with_context(|| format!("cannot use {dir}"))
}
