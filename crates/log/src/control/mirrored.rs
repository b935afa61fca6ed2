//! Keeps the control log twice: every change to `control.log` is also made to `control.log.copy`.
//!
//! Invariant: a batch is synced in both files before it is reported. If one of them is damaged,
//! shortened, missing or outdated, the other one still has every vote.

use std::io;

use trefoil_clock::NodeId;

use super::read::{Scanned, scan};
use super::{CONTROL_LOG, ControlFault, ControlLog, ControlLogError, Recovered};
use crate::damaged::set_damaged_aside;
use crate::disk::{Disk, DiskFile, FileMemory, read_all, write_all_at};
use crate::mirror::Scrubbed;
use crate::small_file::replace_small_file;

/// The name of the control log's copy.
pub const CONTROL_LOG_COPY: &str = "control.log.copy";

const NAMES: [&str; 2] = [CONTROL_LOG, CONTROL_LOG_COPY];

/// The disk of a [`ControlLog`] with a copy. Call [`Mirrored::restore`] before opening the log.
#[derive(Clone, Debug)]
pub struct Mirrored<D>(pub D);

/// An open file and its copy.
#[derive(Debug)]
pub struct MirroredFile<F>([F; 2]);

/// One of the two files.
struct Instance {
    name: &'static str,
    bytes: Vec<u8>,
    scanned: Scanned,
}

impl<D: Disk> Mirrored<D> {
    /// Whether either file exists.
    pub fn exists(&self) -> io::Result<bool> {
        Ok(self.0.list()?.iter().any(|name| NAMES.contains(&name.as_str())))
    }

    /// Reads the more complete file without changing anything.
    ///
    /// # Errors
    /// Neither file is usable.
    pub fn inspect(&self, node: NodeId) -> Result<Recovered, ControlLogError> {
        let scanned = self.choose(node)?.0.scanned;
        Ok(scanned.contents.recovered(scanned.torn_bytes))
    }

    /// Makes both files equal to the more complete one. Returns the name of the other one, unless a
    /// crash or an upgrade explains the difference.
    ///
    /// # Errors
    /// Neither file is usable, and nothing was changed; or the disk refuses the write.
    pub fn restore(&self, node: NodeId) -> Result<Option<&'static str>, ControlLogError> {
        let (best, other) = self.choose(node)?;
        let name = if best.name == CONTROL_LOG { CONTROL_LOG_COPY } else { CONTROL_LOG };
        let was_damaged = match other {
            Ok(other) if other.bytes == best.bytes => return Ok(None),
            Ok(other) => {
                let under_way = u64::from(!best.scanned.is_clean());
                best.scanned.next_seq - other.scanned.next_seq > under_way
            }
            Err(error) => name == CONTROL_LOG || !is_missing(&error),
        };
        if was_damaged {
            set_damaged_aside(&self.0, name).map_err(ControlLogError::io)?;
        }
        replace_small_file(&self.0, name, &best.bytes).map_err(ControlLogError::io)?;
        Ok(was_damaged.then_some(name))
    }

    /// The file with the most batches, and the other one.
    fn choose(
        &self,
        node: NodeId,
    ) -> Result<(Instance, Result<Instance, ControlLogError>), ControlLogError> {
        let (best, other) = match NAMES.map(|name| load(name, self.0.open(name), node)) {
            [Err(error @ ControlLogError::Version { .. }), _] => return Err(error),
            [Err(error), Err(copy)] => return Err(if is_missing(&error) { copy } else { error }),
            [Ok(log), Ok(copy)] if copy.scanned.next_seq > log.scanned.next_seq => (copy, Ok(log)),
            [Ok(best), other] | [other, Ok(best)] => (best, other),
        };
        match other {
            // The damaged file proves that the readable one has lost batches too.
            Err(
                error @ ControlLogError::Damaged {
                    fault: ControlFault::Batch { found, .. }, ..
                },
            ) if found > best.scanned.next_seq => Err(error),
            other => Ok((best, other)),
        }
    }
}

fn load(
    name: &'static str,
    file: io::Result<impl DiskFile>,
    node: NodeId,
) -> Result<Instance, ControlLogError> {
    let bytes = file.and_then(|file| read_all(&file)).map_err(ControlLogError::io)?;
    Ok(Instance { name, scanned: scan(&bytes, node)?, bytes })
}

fn is_missing(error: &ControlLogError) -> bool {
    matches!(error, ControlLogError::Io { source } if source.kind() == io::ErrorKind::NotFound)
}

impl<D: Disk> ControlLog<Mirrored<D>> {
    /// Reads both files by name, and rewrites them from memory unless they have every batch.
    ///
    /// # Errors
    /// The rewrite has failed for good; see [`ControlLogError::is_final`].
    pub fn scrub(&mut self) -> Result<Scrubbed, ControlLogError> {
        if self.stopped {
            return Err(ControlLogError::Stopped);
        }
        let is_sound = |name: &'static str| {
            load(name, self.disk.0.open_uncached(name), self.node)
                .is_ok_and(|it| it.scanned.next_seq == self.next_seq && !it.scanned.has_tail)
        };
        let damaged: Vec<_> = NAMES.into_iter().filter(|name| !is_sound(name)).collect();
        let was_damaged = !damaged.is_empty();
        // One file stays, because a start refuses a damaged pair but may miss that both are gone.
        damaged.iter().take(1).for_each(|name| _ = set_damaged_aside(&self.disk.0, name));
        let result = if was_damaged { self.rewrite() } else { Ok(()) };
        match self.stop_if_final(result) {
            Err(error) if error.is_final() => Err(error),
            result => Ok(Scrubbed { was_damaged, error: result.err().map(|it| it.to_string()) }),
        }
    }
}

fn copy_of(name: &str) -> String {
    name.replacen(CONTROL_LOG, CONTROL_LOG_COPY, 1)
}

impl<D: Disk> Disk for Mirrored<D> {
    type File = MirroredFile<D::File>;

    fn create(&self, name: &str) -> io::Result<Self::File> {
        Ok(MirroredFile([self.0.create(name)?, self.0.create(&copy_of(name))?]))
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        // `NotFound` would make the caller start an empty log.
        let copy = || self.0.open(&copy_of(name)).map_err(io::Error::other);
        Ok(MirroredFile([self.0.open(name)?, copy()?]))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)?;
        self.0.rename(&copy_of(from), &copy_of(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match (self.0.remove(name), self.0.remove(&copy_of(name))) {
            (Err(error), other) | (other, Err(error))
                if error.kind() == io::ErrorKind::NotFound =>
            {
                other
            }
            (file, copy) => file.and(copy),
        }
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

impl<F: DiskFile> DiskFile for MirroredFile<F> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0[0].read_at(buf, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let written = self.0.iter().try_for_each(|file| write_all_at(file, bytes, offset));
        written.map(|()| bytes.len()).map_err(|partial| partial.source)
    }

    fn size(&self) -> io::Result<u64> {
        self.0[0].size()
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        self.0.iter().try_for_each(|file| file.preallocate(size))
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        self.0.iter().try_for_each(|file| file.truncate(size))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.iter().try_for_each(DiskFile::sync_data)
    }
}
