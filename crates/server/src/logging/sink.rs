//! The destination of the server log: standard error, or a file that can be reopened.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result};

/// Receives whole lines, unbuffered, so that the last line before an exit is not lost.
pub(super) enum Sink {
    Stderr,
    File { path: PathBuf, file: Mutex<File> },
}

impl Sink {
    /// Opens `path` for appending. An empty path selects standard error.
    pub(super) fn open(path: &Path) -> Result<Sink> {
        if path.as_os_str().is_empty() {
            return Ok(Sink::Stderr);
        }
        Ok(Sink::File { path: path.to_owned(), file: Mutex::new(append_to(path)?) })
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self, Sink::File { .. })
    }

    /// Opens the path again after log rotation. On failure the old file stays in use.
    pub(super) fn reopen(&self) -> Result<()> {
        if let Sink::File { path, file } = self {
            let reopened = append_to(path)?;
            *file.lock().unwrap_or_else(PoisonError::into_inner) = reopened;
        }
        Ok(())
    }

    /// Writes a line, falling back to standard error. A full disk or a closed terminal must not
    /// stop the node, so failures are otherwise ignored.
    pub(super) fn write(&self, line: &str) {
        if let Sink::File { file, .. } = self {
            let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
            if file.write_all(line.as_bytes()).is_ok() {
                return;
            }
        }
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

fn append_to(path: &Path) -> Result<File> {
    let file = File::options().create(true).append(true).mode(0o640).open(path);
    file.with_context(|| format!("cannot open logfile {}", path.display()))
}
