//! The disk implementation for a real directory. No other file of this crate calls the operating
//! system.
//!
//! Invariants:
//! * [`FsDisk::open`] locks the `LOCK` file exclusively. No other process can open the directory
//!   that way until the [`FsDisk`] and all its clones are dropped.
//! * `LOCK` and subdirectories are never listed as files of the disk.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::fstatvfs;
use thiserror::Error;
use trefoil_platform::{enable_direct_io, evict_pages, preallocate};

use crate::disk::{Disk, DiskFile, FileMemory, write_all_at};

const LOCK_NAME: &str = "LOCK";

/// The alignment of the buffer, offset and length of a direct read.
const DIRECT_ALIGN: usize = 4096;
const DIRECT_READ_MAX: usize = 256 << 10;

/// The bytes that one call drops from the page cache.
const EVICTED_BYTES: u64 = 1 << 20;

/// The data directory cannot be used.
#[derive(Debug, Error)]
pub enum DirError {
    /// Another process holds its lock.
    #[error(
        "the data directory {dir} is in use by another process; stop that server (its process id is in \
         {dir}/trefoil.pid) or choose another directory with --data-dir"
    )]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// It cannot be created, opened or locked.
    #[error("cannot open the data directory {dir}: {source}; check that it exists and is writable")]
    Unusable {
        /// The directory.
        dir: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// A directory of a real file system. Clones share the directory and its lock.
#[derive(Clone, Debug)]
pub struct FsDisk {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    handle: File,
    memory: FileMemory,
    /// Kept open only to hold the lock. `None` for read-only users.
    _lock: Option<File>,
}

/// Options that create a file which only its owner can read (0600).
#[must_use]
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Durably creates a directory that only its owner can enter (0700), and any missing parents.
/// An existing directory keeps its mode unless it is empty.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|path| !path.exists()).count();
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    for parent in dir.ancestors().skip(1).take(missing) {
        File::open(parent)?.sync_all()?;
    }
    if fs::read_dir(&dir)?.next().is_none() {
        // A mounted volume may belong to another user. The files in it are private regardless.
        let _ = fs::set_permissions(&dir, fs::Permissions::from_mode(0o700));
    }
    Ok(())
}

impl FsDisk {
    /// Creates the directory if necessary and locks it for this process.
    pub fn open(dir: &Path) -> Result<FsDisk, DirError> {
        let unusable = |source| DirError::Unusable { dir: dir.to_owned(), source };
        create_private_dir(dir).map_err(unusable)?;
        let lock = private_file()
            .create(true)
            .truncate(false)
            .write(true)
            .open(dir.join(LOCK_NAME))
            .map_err(unusable)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DirError::InUse { dir: dir.to_owned() }),
            Err(TryLockError::Error(source)) => return Err(unusable(source)),
        }
        FsDisk::with_lock(dir, Some(lock)).map_err(unusable)
    }

    /// Opens an existing directory without locking it, for read-only inspection.
    pub fn open_unlocked(dir: &Path) -> Result<FsDisk, DirError> {
        FsDisk::with_lock(dir, None)
            .map_err(|source| DirError::Unusable { dir: dir.to_owned(), source })
    }

    fn with_lock(dir: &Path, lock: Option<File>) -> io::Result<FsDisk> {
        let memory = FileMemory::default();
        let inner = Inner { dir: dir.to_owned(), handle: File::open(dir)?, memory, _lock: lock };
        Ok(FsDisk { inner: Arc::new(inner) })
    }

    /// The directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    fn path(&self, name: &str) -> PathBuf {
        self.inner.dir.join(name)
    }
}

impl Disk for FsDisk {
    type File = FsFile;

    fn create(&self, name: &str) -> io::Result<FsFile> {
        let file = private_file().read(true).write(true).create_new(true).open(self.path(name))?;
        Ok(FsFile { file, is_direct: false })
    }

    fn open(&self, name: &str) -> io::Result<FsFile> {
        let path = self.path(name);
        let read_write = OpenOptions::new().read(true).write(true).open(&path);
        let file = match read_write {
            // A user without write permission gets a read-only handle.
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => File::open(&path)?,
            other => other?,
        };
        Ok(FsFile { file, is_direct: false })
    }

    fn open_uncached(&self, name: &str) -> io::Result<FsFile> {
        let direct = FsFile { file: File::open(self.path(name))?, is_direct: true };
        if enable_direct_io(&direct.file).is_ok() {
            match direct.read_at(&mut [0], 0) {
                Err(e) if e.kind() == io::ErrorKind::InvalidInput => {}
                probed => return probed.map(|_| direct),
            }
        }
        // Without direct I/O, the best that can be done is to evict the file's clean pages.
        let file = File::open(self.path(name))?;
        let _ = evict_pages(&file, 0, None);
        Ok(FsFile { file, is_direct: false })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn evict_part(&self, name: &str, offset: u64) -> Option<u64> {
        let file = File::open(self.path(name)).ok()?;
        evict_pages(&file, offset, NonZeroU64::new(EVICTED_BYTES)).ok()?;
        let next = offset + EVICTED_BYTES;
        (next < file.metadata().ok()?.len()).then_some(next)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.inner.dir)? {
            let entry = entry?;
            if !entry.file_type()?.is_file() {
                continue;
            }
            // Names that are not UTF-8 cannot be ours.
            if let Ok(name) = entry.file_name().into_string() {
                names.push(name);
            }
        }
        names.retain(|name| name != LOCK_NAME);
        names.sort_unstable();
        Ok(names)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.inner.handle.sync_all()
    }

    fn memory(&self) -> &FileMemory {
        &self.inner.memory
    }

    fn available(&self) -> io::Result<u64> {
        let stat = fstatvfs(&self.inner.handle)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// An open file of an [`FsDisk`].
#[derive(Debug)]
pub struct FsFile {
    file: File,
    is_direct: bool,
}

impl DiskFile for FsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        if self.is_direct { self.read_direct(buf, offset) } else { self.file.read_at(buf, offset) }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.file.write_at(bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn is_unlinked(&self) -> bool {
        self.file.metadata().is_ok_and(|it| it.nlink() == 0)
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        if preallocate(&self.file, size)? { Ok(()) } else { self.fill_with_zeros(size) }
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.file.set_len(size)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

impl FsFile {
    /// Reads whole blocks into an aligned buffer, and copies the requested part.
    fn read_direct(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let skip = (offset % DIRECT_ALIGN as u64) as usize;
        let length = (skip + buf.len().min(DIRECT_READ_MAX)).next_multiple_of(DIRECT_ALIGN);
        let mut space = vec![0; length + DIRECT_ALIGN];
        let padding = space.as_ptr().addr().wrapping_neg() % DIRECT_ALIGN;
        let blocks = &mut space[padding..padding + length];
        let read = self.file.read_at(blocks, offset - skip as u64)?;
        let count = read.saturating_sub(skip).min(buf.len());
        buf[..count].copy_from_slice(&blocks[skip..skip + count]);
        Ok(count)
    }

    /// Allocates by writing zeros, for file systems without `fallocate`.
    fn fill_with_zeros(&self, size: u64) -> io::Result<()> {
        static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
        let mut at = self.size()?;
        while at < size {
            let count = (size - at).min(ZEROS.len() as u64);
            write_all_at(self, &ZEROS[..count as usize], at).map_err(|partial| partial.source)?;
            at += count;
        }
        Ok(())
    }
}
