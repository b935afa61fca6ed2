//! Pid files and socket files. A clean stop removes them, and the start after a crash replaces
//! them.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::{Context, Result};
use trefoil_replica::sync::lock;

/// The files that exist, for an exit that drops nothing. Locked while one is created or removed.
static FILES: Mutex<Vec<(PathBuf, Option<FileId>)>> = Mutex::new(Vec::new());

/// A device and an inode.
type FileId = (u64, u64);

/// A file that is removed when this value is dropped, unless another has taken its place.
pub(crate) struct RuntimeFile(PathBuf);

impl RuntimeFile {
    /// Takes charge of the file that `create` makes at `path`.
    pub(crate) fn create(
        path: &Path,
        create: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<RuntimeFile> {
        let mut files = lock(&FILES);
        create()?;
        files.push((path.to_owned(), id_of(path)));
        Ok(RuntimeFile(path.to_owned()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Writes this process's id. The file is informational: the data directory has its own lock.
    pub(crate) fn write_pid(path: &Path, mode: u32) -> Result<RuntimeFile> {
        let mut options = OpenOptions::new();
        options.mode(mode).write(true).create(true).truncate(true);
        let line = format!("{}\n", std::process::id());
        RuntimeFile::create(path, || options.open(path)?.write_all(line.as_bytes()))
            .with_context(|| format!("can't write {}", path.display()))
    }
}

impl Drop for RuntimeFile {
    fn drop(&mut self) {
        lock(&FILES).extract_if(.., |(path, _)| *path == self.0).for_each(|it| remove(&it));
    }
}

/// Removes all files and exits with status 0. Other threads are still running, so exit handlers
/// must not, and the lock keeps those threads from creating another file.
pub(crate) fn remove_all_and_exit() -> ! {
    let files = lock(&FILES);
    files.iter().for_each(remove);
    signal_hook::low_level::exit(0)
}

fn id_of(path: &Path) -> Option<FileId> {
    fs::symlink_metadata(path).ok().map(|it| (it.dev(), it.ino()))
}

fn remove((path, id): &(PathBuf, Option<FileId>)) {
    // A leftover file is as harmless as after a crash, and `pidfile /dev/null` must stay.
    if !path.starts_with("/dev/null") && id_of(path) == *id {
        let _ = fs::remove_file(path);
    }
}
