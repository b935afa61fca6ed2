//! Changes the saved role of a stopped node.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// Removes `replication.role`, and the copy from which the node would restore it.
pub(crate) fn forget(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("replication.role") {
            let path = entry.path();
            fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    Ok(())
}
