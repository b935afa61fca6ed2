//! The storage interface of the log and the snapshots: one flat directory of files.
//!
//! It has no paths or permissions, and every write takes an offset. [`crate::FsDisk`] implements it
//! for real directories, and [`crate::FaultDisk`] for tests and simulation.
//!
//! An implementation must guarantee:
//! * Contents are durable after [`DiskFile::sync_data`], and names after [`Disk::sync_dir`]. No
//!   other call guarantees anything across a power loss.
//! * A full disk is reported as `io::ErrorKind::StorageFull`, and a missing file as `NotFound`.
//! * When a file grows, the unwritten bytes after its old end read as zeros.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

/// The contents of the [mirrored](crate::mirror) files by name, each under its own lock.
pub type FileMemory = Mutex<BTreeMap<String, Arc<Mutex<Option<Vec<u8>>>>>>;

/// The bytes of a file system, as `df` shows them.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// In use by any program.
    pub used: u64,
    /// Free for an unprivileged user.
    pub available: u64,
}

/// Where a running node's files are, relative to the path at which it opened them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Whereabouts {
    /// At that path.
    InPlace,
    /// In a directory that was moved, unmounted or hidden by a mount.
    Elsewhere,
    /// In this folder, after [`Disk::withdraw`].
    Folder(String),
    /// The directory was deleted, and cannot be created again for this reason.
    Deleted(String),
}

/// A directory of files that one process owns. Clones refer to the same directory.
pub trait Disk: Clone + Send + Sync {
    /// An open file.
    type File: DiskFile;

    /// Creates a file that does not exist yet (`AlreadyExists` otherwise).
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Opens an existing file for reads that bypass the page cache. Each one waits for the device.
    fn open_uncached(&self, name: &str) -> io::Result<Self::File> {
        self.open(name)
    }

    /// Renames a file, replacing the target if there is one.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Gives a file a second name. A disk without hard links renames it instead.
    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        self.rename(from, to)
    }

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Drops a small part of a file from the page cache, starting at `offset`. Returns the offset
    /// of the next part, or `None` at the end or if that is not possible. Readers are unaffected.
    ///
    /// Removing a cached file frees all of its pages in one system call, which takes about 20 ms of
    /// CPU time for 100 MB.
    fn evict_part(&self, _name: &str, _offset: u64) -> Option<u64> {
        None
    }

    /// The names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Makes all earlier creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// The free space in bytes, or `u64::MAX` if the file system has no known size.
    fn available(&self) -> io::Result<u64>;

    /// The space of the file system, if it has a known size.
    fn space(&self) -> Option<DiskSpace> {
        None
    }

    /// The total size of the files, if that is known.
    fn file_bytes(&self) -> Option<u64> {
        None
    }

    /// The memory from which this directory's small files are repaired. Clones share it.
    fn memory(&self) -> &FileMemory;

    /// Finds out whether a restart would open this directory. If it was deleted, the disk goes on
    /// in the one that is at its path now, or in a new one.
    fn locate(&self) -> Whereabouts {
        Whereabouts::InPlace
    }

    /// Leaves the directory to the files of another node: moves the `own` files to a new folder in
    /// it, and goes on there.
    fn withdraw(&self, _own: &[String]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// An open file. Offsets and lengths are in bytes.
pub trait DiskFile: Send + Sync {
    /// Reads at most `buf.len()` bytes and returns the count, which is 0 at the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes a prefix of `bytes` and returns its length. Extends the file if necessary.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// The file's length.
    fn size(&self) -> io::Result<u64>;

    /// Whether the file is known to have been deleted or replaced since it was opened.
    fn is_unlinked(&self) -> bool {
        false
    }

    /// Allocates blocks so that the file is at least `size` bytes long and writes within that size
    /// cannot run out of space.
    fn preallocate(&self, size: u64) -> io::Result<()>;

    /// Truncates the file to `size` bytes.
    fn truncate(&self, size: u64) -> io::Result<()>;

    /// Makes the file's bytes and length durable.
    fn sync_data(&self) -> io::Result<()>;
}

/// A write that failed, possibly after writing some of its bytes.
#[derive(Debug)]
pub struct PartialWrite {
    /// The number of bytes that reached the file.
    pub written: usize,
    /// The error that stopped the write.
    pub source: io::Error,
}

/// Writes all of `bytes`, continuing after short writes and interruptions.
pub fn write_all_at(file: &impl DiskFile, bytes: &[u8], offset: u64) -> Result<(), PartialWrite> {
    let mut written = 0;
    while written < bytes.len() {
        match file.write_at(&bytes[written..], offset + written as u64) {
            Ok(0) => return Err(PartialWrite { written, source: io::ErrorKind::WriteZero.into() }),
            Ok(count) => written += count,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(source) => return Err(PartialWrite { written, source }),
        }
    }
    Ok(())
}

/// Creates an empty file that will be renamed, in place of any leftover from an earlier attempt.
pub fn create_temporary<D: Disk>(disk: &D, name: &str) -> io::Result<D::File> {
    match disk.remove(name) {
        // Otherwise a crash could keep only the rename, which would publish the leftover.
        Ok(()) => disk.sync_dir()?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    disk.create(name)
}

/// Reads a whole file.
pub(crate) fn read_all(file: &impl DiskFile) -> io::Result<Vec<u8>> {
    let size = usize::try_from(file.size()?).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut bytes = vec![0; size];
    let filled = read_full_at(file, &mut bytes, 0)?;
    bytes.truncate(filled);
    Ok(bytes)
}

/// Reads from `offset` until `buf` is full or the file ends. Returns the number of bytes read.
pub fn read_full_at(file: &impl DiskFile, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buf.len() {
        match file.read_at(&mut buf[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(filled)
}
