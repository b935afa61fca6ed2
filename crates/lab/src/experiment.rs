//! The steps that `chaos` and `failover` share before and after a run.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Serialize;
use xtask::workspace;

/// Returns the absolute path of the given executable, or builds one.
pub(crate) fn binary(given: Option<&Path>) -> Result<PathBuf> {
    if let Some(binary) = given {
        return std::path::absolute(binary).context("the executable has no path");
    }
    workspace::build_dist()
}

/// Writes one line of JSON for each row.
pub(crate) fn save_json_lines(path: &Path, rows: &[impl Serialize]) -> Result<()> {
    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    let mut out = BufWriter::new(file);
    for row in rows {
        serde_json::to_writer(&mut out, row)?;
        out.write_all(b"\n")?;
    }
    Ok(out.flush()?)
}
