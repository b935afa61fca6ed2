//! An open directory of a real file system.
//!
//! Every operation is relative to the descriptor, not to a path. It therefore never reaches a
//! directory that was mounted on the path, or moved there, after this one was opened.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, fstatvfs, linkat, mkdirat, openat, renameat, statat,
    unlinkat,
};
use rustix::io::Errno;

use crate::disk::DiskSpace;

/// Releases before 0.5.0 lock only this file.
const LOCK_NAME: &str = "LOCK";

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

/// Makes the names in a directory durable.
///
/// # Errors
/// The error names the directory, and the next step if its file system cannot do this.
pub fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| {
        let advice = if is_unsupported(&error) { "; use a file system that can" } else { "" };
        let text = format!("cannot sync the directory {}: {error}{advice}", dir.display());
        io::Error::new(error.kind(), text)
    })
}

#[derive(Debug)]
pub(crate) struct OpenDir {
    handle: File,
    /// Kept open only to hold its lock.
    lock_file: Option<File>,
}

impl OpenDir {
    pub(crate) fn open(path: &Path) -> io::Result<OpenDir> {
        Ok(OpenDir { handle: File::open(path)?, lock_file: None })
    }

    /// Locks the directory itself, because a lock file can be deleted, and `LOCK` too.
    pub(crate) fn lock(&mut self) -> Result<(), TryLockError> {
        // NFS locks only what is open for writing, which a directory never is.
        if let Err(TryLockError::WouldBlock) = self.handle.try_lock() {
            return Err(TryLockError::WouldBlock);
        }
        let file = self.file(LOCK_NAME, OFlags::WRONLY | OFlags::CREATE);
        let file = file.map_err(TryLockError::Error)?;
        file.try_lock()?;
        self.lock_file = Some(file);
        Ok(())
    }

    pub(crate) fn has_lost_lock_file(&self) -> bool {
        self.lock_file.as_ref().is_some_and(is_unlinked)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        is_unlinked(&self.handle)
    }

    /// Whether `path` leads to this directory.
    pub(crate) fn is_at(&self, path: &Path) -> io::Result<bool> {
        let (own, found) = (self.handle.metadata()?, fs::metadata(path)?);
        Ok((own.dev(), own.ino()) == (found.dev(), found.ino()))
    }

    /// Opens a file. A new one gets mode 0600.
    pub(crate) fn file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let open = || openat(&self.handle, name, flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
        Ok(rustix::io::retry_on_intr(open)?.into())
    }

    /// Durably creates and locks a folder called `name`, or `name-2` and so on if that exists.
    pub(crate) fn create_folder(&self, name: &str) -> io::Result<(String, OpenDir)> {
        let (mut unused, mut number) = (name.to_owned(), 1);
        while let Err(error) = mkdirat(&self.handle, &unused, Mode::RWXU) {
            if error != Errno::EXIST {
                return Err(error.into());
            }
            number += 1;
            unused = format!("{name}-{number}");
        }
        self.sync()?;
        let mut folder = OpenDir { handle: self.file(&unused, OFlags::RDONLY)?, lock_file: None };
        folder.lock()?;
        Ok((unused, folder))
    }

    pub(crate) fn rename(&self, from: &str, target: &OpenDir, to: &str) -> io::Result<()> {
        Ok(renameat(&self.handle, from, &target.handle, to)?)
    }

    pub(crate) fn link(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(linkat(&self.handle, from, &self.handle, to, AtFlags::empty())?)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        Ok(unlinkat(&self.handle, name, AtFlags::empty())?)
    }

    /// The sorted names of the regular files, except `LOCK`.
    pub(crate) fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.handle)? {
            let entry = entry?;
            // Names that are not UTF-8 cannot be ours.
            let Ok(name) = entry.file_name().to_str() else { continue };
            let kind = match entry.file_type() {
                FileType::Unknown => match statat(&self.handle, name, AtFlags::SYMLINK_NOFOLLOW) {
                    Err(Errno::NOENT) => continue,
                    stat => FileType::from_raw_mode(stat?.st_mode),
                },
                kind => kind,
            };
            if kind == FileType::RegularFile && name != LOCK_NAME {
                names.push(name.to_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    /// A file system without a known size, such as ramfs, must not pass for a full one.
    pub(crate) fn available(&self) -> io::Result<u64> {
        match fstatvfs(&self.handle) {
            Ok(stat) if stat.f_blocks > 0 => Ok(stat.f_bavail.saturating_mul(stat.f_frsize)),
            Ok(_) | Err(Errno::NOSYS | Errno::OPNOTSUPP) => Ok(u64::MAX),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn space(&self) -> Option<DiskSpace> {
        let stat = fstatvfs(&self.handle).ok().filter(|it| it.f_blocks > 0)?;
        Some(DiskSpace {
            used: stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize),
            available: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    pub(crate) fn file_bytes(&self) -> Option<u64> {
        let size = |name: &String| {
            let stat = statat(&self.handle, name.as_str(), AtFlags::SYMLINK_NOFOLLOW).ok()?;
            u64::try_from(stat.st_size).ok()
        };
        Some(self.list().ok()?.iter().filter_map(size).sum())
    }
}

/// Whether an error says that the file system lacks the operation.
pub(crate) fn is_unsupported(error: &io::Error) -> bool {
    let errors = [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOLCK];
    error.kind() == io::ErrorKind::Unsupported
        || Errno::from_io_error(error).is_some_and(|it| errors.contains(&it))
}

pub(crate) fn is_unlinked(file: &File) -> bool {
    file.metadata().is_ok_and(|it| it.nlink() == 0)
}
