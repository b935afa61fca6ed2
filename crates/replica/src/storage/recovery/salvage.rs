//! A view of a disk on which unreadable sectors read as zeros, so that they fail checksums like any
//! other damage.

use std::io;

use trefoil_log::{Disk, DiskFile, FileMemory, is_media_error};

const SECTOR_BYTES: u64 = 512;

/// Wraps a disk or one of its files.
#[derive(Clone)]
pub(super) struct Salvaged<T>(pub(super) T);

impl<D: Disk> Salvaged<D> {
    /// Whether the underlying disk can read the whole file.
    pub(super) fn is_readable(&self, name: &str) -> bool {
        let Ok(file) = self.0.open(name) else { return false };
        let (mut buffer, mut offset) = (vec![0; 1 << 16], 0);
        loop {
            match file.read_at(&mut buffer, offset) {
                Ok(count @ 1..) => offset += count as u64,
                end => return end.is_ok(),
            }
        }
    }
}

impl<D: Disk> Disk for Salvaged<D> {
    type File = Salvaged<D::File>;

    fn create(&self, name: &str) -> io::Result<Self::File> {
        self.0.create(name).map(Salvaged)
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        self.0.open(name).map(Salvaged)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }

    fn available(&self) -> io::Result<u64> {
        self.0.available()
    }

    fn memory(&self) -> &FileMemory {
        self.0.memory()
    }
}

impl<F: DiskFile> DiskFile for Salvaged<F> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let result = self.0.read_at(buf, offset);
        if !result.as_ref().is_err_and(is_media_error) {
            return result;
        }
        let rest = (SECTOR_BYTES - offset % SECTOR_BYTES).min(self.size()?.saturating_sub(offset));
        if buf.len() as u64 > rest {
            return self.read_at(&mut buf[..rest as usize], offset);
        }
        buf.fill(0);
        Ok(buf.len())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        self.0.preallocate(size)
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.0.truncate(size)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
