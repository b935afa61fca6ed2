//! Pid files and socket files. A clean stop removes them, and the start after a crash replaces them.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use anyhow::{Context, Result};

/// A file that is removed when this value is dropped.
pub(crate) struct RuntimeFile(pub(crate) PathBuf);

impl RuntimeFile {
    /// Writes this process's id. The file is informational: the data directory has its own lock.
    pub(crate) fn write_pid(path: PathBuf, mode: u32) -> Result<RuntimeFile> {
        let file =
            OpenOptions::new().mode(mode).write(true).create(true).truncate(true).open(&path);
        file.and_then(|mut file| file.write_all(format!("{}\n", std::process::id()).as_bytes()))
            .with_context(|| format!("can't write {}", path.display()))?;
        Ok(RuntimeFile(path))
    }
}

impl Drop for RuntimeFile {
    fn drop(&mut self) {
        // A leftover file is as harmless as after a crash, and `pidfile /dev/null` must stay.
        if !self.0.starts_with("/dev/null") {
            let _ = fs::remove_file(&self.0);
        }
    }
}
