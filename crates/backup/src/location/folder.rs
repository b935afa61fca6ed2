//! Backups in a local or mounted folder. Files are synced, and readable only by their owner.

use std::fs::{self, DirBuilder, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use tempfile::NamedTempFile;
use trefoil_log::sync_directory;

use super::{Backend, File, UNFENCED, Version, is_missing};
use crate::layout::TEMPORARY;

/// The file whose lock makes a comparison and a rename atomic.
const LOCK: &str = ".lock";
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_POLL: Duration = Duration::from_millis(2);

struct Folder {
    path: PathBuf,
    /// The file system has refused the last lock.
    lacks_locks: Arc<AtomicBool>,
}

pub(super) fn open(path: &str) -> io::Result<Box<dyn Backend>> {
    Ok(Box::new(Folder { path: std::path::absolute(path)?, lacks_locks: Arc::default() }))
}

impl Backend for Folder {
    fn subfolder(&self, path: &str) -> Box<dyn Backend> {
        Box::new(Folder { path: self.path.join(path), lacks_locks: Arc::clone(&self.lacks_locks) })
    }

    fn warning(&self) -> Option<String> {
        let text = || format!("the backup folder has no file locks; {UNFENCED}");
        self.lacks_locks.load(Relaxed).then(text)
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let (path, parent) = self.locate(name);
        stage(&parent, &bytes)?.persist(path)?;
        sync_directory(&parent)
    }

    fn put_if(&self, name: &str, bytes: Vec<u8>, expected: Option<&Version>) -> io::Result<bool> {
        let (path, parent) = self.locate(name);
        let staged = stage(&parent, &bytes)?;
        let lock = self.lock()?;
        let current = match fs::read(&path) {
            Err(error) if is_missing(&error) => None,
            other => Some(other?),
        };
        if current.as_ref() != expected.map(|version| &version.file) {
            return Ok(false);
        }
        staged.persist(path)?;
        drop(lock);
        sync_directory(&parent).map(|()| true)
    }

    fn get(&self, name: &str) -> io::Result<Version> {
        Ok(Version { file: fs::read(self.path.join(name))?, tag: None })
    }

    fn folders(&self, parent: &str) -> io::Result<Vec<String>> {
        let mut folders = Vec::new();
        for entry in self.entries(parent)? {
            let entry = entry?;
            if entry.path().is_dir() {
                folders.push(entry.file_name().display().to_string());
            }
        }
        Ok(folders)
    }

    fn list<'b>(
        &'b self,
        folder: &'b str,
        after: &'b str,
    ) -> io::Result<Box<dyn Iterator<Item = io::Result<File>> + 'b>> {
        let describe = move |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let name = entry.file_name().display().to_string();
            if *name <= *after {
                return Ok(None);
            }
            let metadata = fs::metadata(entry.path())?;
            let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            let (bytes, modified_ms) = (metadata.len(), modified.as_millis() as u64);
            Ok(Some(File { name: format!("{folder}/{name}"), bytes, modified_ms }))
        };
        let files = self.entries(folder)?.filter_map(move |entry| describe(entry).transpose());
        // Another process may delete files meanwhile.
        Ok(Box::new(files.filter(|file| !file.as_ref().is_err_and(is_missing))))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let (path, parent) = self.locate(name);
        fs::remove_file(path)?;
        // This fails unless the file was the last one in its folder.
        let _ = fs::remove_dir(parent);
        Ok(())
    }
}

impl Folder {
    /// The path of a file and of its folder.
    fn locate(&self, name: &str) -> (PathBuf, PathBuf) {
        let path = self.path.join(name);
        let parent = path.parent().unwrap_or(&self.path).into();
        (path, parent)
    }

    fn entries(
        &self,
        folder: &str,
    ) -> io::Result<impl Iterator<Item = io::Result<fs::DirEntry>> + use<>> {
        let entries = match fs::read_dir(self.path.join(folder)) {
            Err(error) if is_missing(&error) => None,
            other => Some(other?),
        };
        Ok(entries.into_iter().flatten())
    }

    /// Locks the location until the file is closed.
    fn lock(&self) -> io::Result<fs::File> {
        let path = self.path.join(LOCK);
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        let begun = Instant::now();
        loop {
            match file.try_lock() {
                Err(TryLockError::WouldBlock) if begun.elapsed() < LOCK_TIMEOUT => {
                    thread::sleep(LOCK_POLL);
                }
                Err(TryLockError::WouldBlock) => {
                    let text = format!("another process keeps {} locked", path.display());
                    return Err(io::Error::other(text));
                }
                // On a file system without locks, the comparison alone is still better than no
                // backup.
                locked => {
                    self.lacks_locks.store(locked.is_err(), Relaxed);
                    return Ok(file);
                }
            }
        }
    }
}

/// Writes a durable temporary file.
fn stage(folder: &Path, bytes: &[u8]) -> io::Result<NamedTempFile> {
    create_durably(folder)?;
    let mut file = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_data()?;
    Ok(file)
}

fn create_durably(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent().filter(|_| !folder.is_dir()) else { return Ok(()) };
    create_durably(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    sync_directory(parent)
}
