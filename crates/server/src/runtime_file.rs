//! Pid files and socket files. A clean stop removes them, and the start after a crash replaces
//! them.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result};
use trefoil_replica::sync::lock;

/// The files that exist, for an exit that drops nothing.
static FILES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// A file that is removed when this value is dropped.
pub(crate) struct RuntimeFile(PathBuf);

impl RuntimeFile {
    /// Takes charge of a file that this process has just created.
    pub(crate) fn adopt(path: PathBuf) -> RuntimeFile {
        lock(&FILES).push(path.clone());
        RuntimeFile(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Writes this process's id. The file is informational: the data directory has its own lock.
    pub(crate) fn write_pid(path: PathBuf, mode: u32) -> Result<RuntimeFile> {
        let file =
            OpenOptions::new().mode(mode).write(true).create(true).truncate(true).open(&path);
        file.and_then(|mut file| file.write_all(format!("{}\n", std::process::id()).as_bytes()))
            .with_context(|| format!("can't write {}", path.display()))?;
        Ok(RuntimeFile::adopt(path))
    }
}

impl Drop for RuntimeFile {
    fn drop(&mut self) {
        lock(&FILES).retain(|path| *path != self.0);
        remove(&self.0);
    }
}

/// Removes all files before an immediate exit.
pub(crate) fn remove_all() {
    lock(&FILES).iter().for_each(|path| remove(path));
}

fn remove(path: &Path) {
    // A leftover file is as harmless as after a crash, and `pidfile /dev/null` must stay.
    if !path.starts_with("/dev/null") {
        let _ = fs::remove_file(path);
    }
}
