//! The disk implementation for a real directory. Only this file, [`crate::fs_dir`] and
//! [`crate::fs_probe`] call the operating system.
//!
//! Invariants:
//! * [`FsDisk::open`] locks the directory exclusively. No other process can open it that way until
//!   the [`FsDisk`] and all its clones are dropped.
//! * A directory that takes over the path is never touched while the opened one still exists.
//! * `LOCK` and subdirectories are never listed as files of the disk.

use std::fs::{self, File, TryLockError};
use std::io::{
    self,
    ErrorKind::{PermissionDenied, ReadOnlyFilesystem},
};
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use rustix::fs::OFlags;
use thiserror::Error;
use trefoil_platform::{enable_direct_io, evict_pages, preallocate};

use crate::disk::{Disk, DiskFile, DiskSpace, FileMemory, Whereabouts, write_all_at};
use crate::fs_dir::{OpenDir, create_private_dir, is_unlinked, is_unsupported};
use crate::fs_probe::{CREATE_FILE, SYNC_DIRECTORY, probe};

/// The folder in which a node keeps its files after another's have taken their place.
const DISPLACED: &str = "displaced";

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
    /// It has no files but those that a node had moved out of another's way.
    #[error(
        "the data directory {dir} has no node.id, but has a node's files in its folder \
         `{DISPLACED}`; move them back, or move that folder away to start a new node"
    )]
    OnlyDisplaced {
        /// The directory.
        dir: PathBuf,
    },
    /// Its file system lacks an operation that a node needs.
    #[error(
        "the file system of the data directory {dir} cannot {operation}: {cause}; a node needs \
         that to keep its data safe, so use a directory on another file system, such as ext4 or XFS"
    )]
    Unsupported {
        /// The directory.
        dir: PathBuf,
        /// What was attempted.
        operation: &'static str,
        /// The underlying error.
        cause: io::Error,
    },
    /// It cannot be created, opened or locked.
    #[error("cannot open the data directory {dir}: {cause}; check that it exists and is writable")]
    Unusable {
        /// The directory.
        dir: PathBuf,
        /// The underlying error.
        cause: io::Error,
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
    home: RwLock<Home>,
    memory: FileMemory,
}

/// The directory that has the files now.
#[derive(Debug)]
struct Home {
    open: OpenDir,
    /// Its name, if it is a folder of the data directory.
    folder: Option<String>,
    /// The data directory in that case, which stays locked.
    parent: Option<OpenDir>,
}

impl Home {
    fn withdraw(&mut self, own: &[String]) -> io::Result<()> {
        let (name, folder) = self.open.create_folder(DISPLACED)?;
        // A file that stays behind counts as missing, and is written again.
        own.iter().for_each(|file| _ = self.open.rename(file, &folder, file));
        self.folder = Some(self.folder.take().map_or(name.clone(), |it| format!("{it}/{name}")));
        let parent = std::mem::replace(&mut self.open, folder);
        let synced = self.open.sync().and_then(|()| parent.sync());
        self.parent.get_or_insert(parent);
        synced
    }

    /// Replaces a directory that was deleted by the one at `path`, which it creates if necessary.
    fn reopen(&mut self, path: &Path) -> io::Result<()> {
        if let Some(parent) = std::path::absolute(path)?.parent() {
            fs::metadata(parent)?;
        }
        create_private_dir(path)?;
        (self.folder, self.parent) = (None, None);
        let mut open = OpenDir::open(path)?;
        match open.lock() {
            Ok(()) => self.open = open,
            Err(TryLockError::WouldBlock) => {
                let (name, folder) = open.create_folder(DISPLACED)?;
                (self.open, self.folder) = (folder, Some(name));
            }
            Err(TryLockError::Error(error)) => return Err(error),
        }
        Ok(())
    }
}

impl FsDisk {
    /// Creates the directory if necessary and locks it for this process.
    pub fn open(dir: &Path) -> Result<FsDisk, DirError> {
        let failed = |operation, cause| match is_unsupported(&cause) {
            true => DirError::Unsupported { dir: dir.to_owned(), operation, cause },
            false => DirError::Unusable { dir: dir.to_owned(), cause },
        };
        create_private_dir(dir).map_err(|cause| {
            failed(if dir.is_dir() { SYNC_DIRECTORY } else { "create a directory" }, cause)
        })?;
        let disk = FsDisk::open_unlocked(dir)?;
        match disk.home_mut().open.lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(DirError::InUse { dir: dir.to_owned() }),
            Err(TryLockError::Error(cause)) => return Err(failed("lock a file", cause)),
        }
        if dir.join(DISPLACED).join("node.id").exists() && !dir.join("node.id").exists() {
            return Err(DirError::OnlyDisplaced { dir: dir.to_owned() });
        }
        Ok(disk)
    }

    /// Like [`FsDisk::open`], and checks that the file system can hold a node's data.
    pub fn open_checked(dir: &Path) -> Result<FsDisk, DirError> {
        let disk = FsDisk::open(dir)?;
        let probed = probe(&disk.home().open);
        probed.map(|()| disk).map_err(|(operation, cause)| match operation {
            CREATE_FILE if !is_unsupported(&cause) => {
                DirError::Unusable { dir: dir.to_owned(), cause }
            }
            _ => DirError::Unsupported { dir: dir.to_owned(), operation, cause },
        })
    }

    /// Opens an existing directory without locking it, for read-only inspection.
    pub fn open_unlocked(dir: &Path) -> Result<FsDisk, DirError> {
        let dir = dir.to_owned();
        let home = match OpenDir::open(&dir) {
            Ok(open) => RwLock::new(Home { open, folder: None, parent: None }),
            Err(cause) => return Err(DirError::Unusable { dir, cause }),
        };
        Ok(FsDisk { inner: Arc::new(Inner { dir, home, memory: FileMemory::default() }) })
    }

    /// The path at which the directory was opened. See [`Disk::locate`].
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    fn home(&self) -> RwLockReadGuard<'_, Home> {
        self.inner.home.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn home_mut(&self) -> RwLockWriteGuard<'_, Home> {
        self.inner.home.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        self.home().open.file(name, flags)
    }
}

impl Disk for FsDisk {
    type File = FsFile;

    fn create(&self, name: &str) -> io::Result<FsFile> {
        let file = self.file(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        Ok(FsFile { file, is_direct: false })
    }

    fn open(&self, name: &str) -> io::Result<FsFile> {
        let file = match self.file(name, OFlags::RDWR) {
            // A tool can still inspect files that it cannot write.
            Err(e) if matches!(e.kind(), PermissionDenied | ReadOnlyFilesystem) => {
                self.file(name, OFlags::RDONLY)?
            }
            other => other?,
        };
        Ok(FsFile { file, is_direct: false })
    }

    fn open_uncached(&self, name: &str) -> io::Result<FsFile> {
        let direct = FsFile { file: self.file(name, OFlags::RDONLY)?, is_direct: true };
        if enable_direct_io(&direct.file).is_ok() {
            match direct.read_at(&mut [0], 0) {
                Err(e) if is_unsupported(&e) => {}
                probed => return probed.map(|_| direct),
            }
        }
        // Without direct I/O, the best that can be done is to evict the file's clean pages.
        let file = self.file(name, OFlags::RDONLY)?;
        let _ = evict_pages(&file, 0, None);
        Ok(FsFile { file, is_direct: false })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let home = self.home();
        home.open.rename(from, &home.open, to)
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let linked = self.home().open.link(from, to);
        linked.or_else(|_| self.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.home().open.remove(name)
    }

    fn evict_part(&self, name: &str, offset: u64) -> Option<u64> {
        let file = self.file(name, OFlags::RDONLY).ok()?;
        evict_pages(&file, offset, NonZeroU64::new(EVICTED_BYTES)).ok()?;
        let next = offset + EVICTED_BYTES;
        (next < file.metadata().ok()?.len()).then_some(next)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.home().open.list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.home().open.sync()
    }

    fn memory(&self) -> &FileMemory {
        &self.inner.memory
    }

    fn available(&self) -> io::Result<u64> {
        self.home().open.available()
    }

    fn space(&self) -> Option<DiskSpace> {
        self.home().open.space()
    }

    fn file_bytes(&self) -> Option<u64> {
        self.home().open.file_bytes()
    }

    fn locate(&self) -> Whereabouts {
        let path = self.dir();
        let needs_repair = |home: &Home| home.open.is_deleted() || home.open.has_lost_lock_file();
        if needs_repair(&self.home()) {
            let mut home = self.home_mut();
            if home.open.is_deleted() {
                if let Err(error) = home.reopen(path) {
                    return Whereabouts::Deleted(error.to_string());
                }
            } else if home.open.has_lost_lock_file() {
                _ = home.open.lock();
            }
        }
        let home = self.home();
        match (&home.folder, home.open.is_at(path)) {
            (Some(folder), _) => Whereabouts::Folder(path.join(folder).display().to_string()),
            (None, Ok(false)) => Whereabouts::Elsewhere,
            (None, Err(error)) if error.kind() == io::ErrorKind::NotFound => Whereabouts::Elsewhere,
            // Other errors do not show that the directory has changed.
            (None, Ok(true) | Err(_)) => Whereabouts::InPlace,
        }
    }

    fn withdraw(&self, own: &[String]) -> io::Result<()> {
        self.home_mut().withdraw(own)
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
        is_unlinked(&self.file)
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        match preallocate(&self.file, size) {
            Ok(true) => Ok(()),
            Err(error) if !is_unsupported(&error) => Err(error),
            Ok(false) | Err(_) => self.fill_with_zeros(size),
        }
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
