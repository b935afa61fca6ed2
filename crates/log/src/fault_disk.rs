//! An in-memory disk for tests and simulation. It can lose and tear writes, fill up, and fail.
//!
//! It behaves correctly unless faults are planned. [`FaultDisk::crash`] simulates a power loss:
//! each unsynced 512-byte sector may or may not have been persisted, regardless of write order. The
//! sector written last may be torn, and unsynced directory changes may be lost.
//!
//! Invariants:
//! * Everything covered by a successful `sync_data` or `sync_dir` survives any crash.
//! * The same calls and seeds produce the same bytes.
//! * A failed sync makes nothing durable.

mod damage;
mod file;
mod rng;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::file::Inode;
use self::rng::CrashRng;
use crate::disk::{Disk, DiskFile, FileMemory};

/// The error number of a failed read.
const EIO: i32 = 5;

/// A simulated disk. Clones refer to the same disk, and so do handles opened before a crash.
#[derive(Clone, Debug, Default)]
pub struct FaultDisk {
    state: Arc<Mutex<State>>,
    memory: Arc<FileMemory>,
}

#[derive(Debug, Default)]
struct State {
    /// Never shrinks: an inode without a name stays readable through its handles.
    inodes: Vec<Inode>,
    /// The directory as programs see it.
    names: BTreeMap<String, usize>,
    /// The directory as of the last sync, which is what a power loss is sure to leave.
    durable_names: BTreeMap<String, usize>,
    /// The directory changes since the last `sync_dir`, in order.
    pending: Vec<NameChange>,
    plan: FaultPlan,
    /// The next write to a file with this prefix is corrupted.
    corrupted_prefix: Option<String>,
    writes_done: u64,
    syncs_done: u64,
    changes_done: u64,
}

/// The faults to inject. Operations are numbered per kind from the disk's creation, starting at 1.
#[derive(Clone, Debug, Default)]
pub struct FaultPlan {
    /// The limit on the total size of all files. At the limit, writes are short and then fail with
    /// `StorageFull`.
    pub capacity_bytes: Option<u64>,
    /// The write that fails with an I/O error and changes nothing.
    pub fail_write: Option<u64>,
    /// The sync (of a file or of the directory) that fails with an I/O error.
    pub fail_sync: Option<u64>,
    /// The last change (write, sync, allocation, truncation or directory change) that succeeds. The
    /// power then goes off, and every change fails until [`FaultDisk::crash`].
    pub power_off_after: Option<u64>,
    /// Every n-th write writes only half of its bytes.
    pub short_write_every: Option<u64>,
}

#[derive(Clone, Debug)]
enum NameChange {
    Create { name: String, inode: usize },
    Rename { from: String, to: String },
    Remove { name: String },
}

impl NameChange {
    /// Does nothing if it depends on an earlier change that was lost.
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            NameChange::Create { name, inode } => {
                names.insert(name.clone(), *inode);
            }
            NameChange::Rename { from, to } => {
                if let Some(inode) = names.remove(from) {
                    names.insert(to.clone(), inode);
                }
            }
            NameChange::Remove { name } => {
                names.remove(name);
            }
        }
    }
}

impl FaultDisk {
    /// An empty disk without faults.
    #[must_use]
    pub fn new() -> FaultDisk {
        FaultDisk::default()
    }

    /// Replaces the fault plan.
    pub fn plan(&self, plan: FaultPlan) {
        self.lock().plan = plan;
    }

    /// The number of writes so far, for setting [`FaultPlan::fail_write`].
    #[must_use]
    pub fn writes_done(&self) -> u64 {
        self.lock().writes_done
    }

    /// The number of syncs so far, for setting [`FaultPlan::fail_sync`].
    #[must_use]
    pub fn syncs_done(&self) -> u64 {
        self.lock().syncs_done
    }

    /// The number of changes of any kind so far, for setting [`FaultPlan::power_off_after`].
    #[must_use]
    pub fn changes_done(&self) -> u64 {
        self.lock().changes_done
    }

    /// The total size of all files.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// Simulates a power loss and a restart. Clears the fault plan. Everything that survives is
    /// durable afterwards.
    pub fn crash(&self, seed: u64) {
        let rng = &mut CrashRng::new(seed);
        let state = &mut *self.lock();
        // A journalled directory loses a suffix of the changes. Others may lose any subset.
        let journalled = rng.flip();
        let mut stopped = false;
        for change in std::mem::take(&mut state.pending) {
            stopped |= rng.flip();
            if !stopped {
                change.apply(&mut state.durable_names);
            }
            stopped &= journalled;
        }
        state.names.clone_from(&state.durable_names);
        for inode in &mut state.inodes {
            inode.crash(rng);
        }
        state.plan = FaultPlan::default();
    }

    /// A file's bytes as programs see them; `None` if there is no such file.
    #[must_use]
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.lock();
        state.names.get(name).map(|inode| state.inodes[*inode].live().to_vec())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle(&self, inode: usize) -> FaultFile {
        FaultFile { disk: self.clone(), inode }
    }
}

impl State {
    fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[*inode].live().len() as u64).sum()
    }

    fn free_bytes(&self) -> u64 {
        self.plan.capacity_bytes.map_or(u64::MAX, |bytes| bytes.saturating_sub(self.used_bytes()))
    }

    fn find(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn change_name(&mut self, change: NameChange) -> io::Result<()> {
        self.count_change()?;
        change.apply(&mut self.names);
        self.pending.push(change);
        Ok(())
    }

    fn sync_names(&mut self) {
        self.pending.clear();
        self.durable_names.clone_from(&self.names);
    }

    fn count_change(&mut self) -> io::Result<()> {
        if self.plan.power_off_after.is_some_and(|last| self.changes_done >= last) {
            return Err(io::Error::other("the power is off"));
        }
        self.changes_done += 1;
        Ok(())
    }

    fn count_sync(&mut self) -> io::Result<()> {
        self.count_change()?;
        self.syncs_done += 1;
        if self.plan.fail_sync == Some(self.syncs_done) {
            return Err(io::Error::other("injected sync failure"));
        }
        Ok(())
    }

    /// Applies the fault plan to a write, and returns how many of the `wanted` bytes it may write.
    fn admit_write(&mut self, inode: usize, wanted: usize, offset: u64) -> io::Result<usize> {
        self.count_change()?;
        self.writes_done += 1;
        if self.plan.fail_write == Some(self.writes_done) {
            return Err(io::Error::other("injected write failure"));
        }
        let size = self.inodes[inode].live().len() as u64;
        let writable = size.saturating_add(self.free_bytes()).saturating_sub(offset);
        let mut count = writable.min(wanted as u64) as usize;
        if count == 0 && wanted > 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.plan.short_write_every.is_some_and(|n| self.writes_done.is_multiple_of(n)) {
            count = count.div_ceil(2);
        }
        Ok(count)
    }
}

impl Disk for FaultDisk {
    type File = FaultFile;

    fn create(&self, name: &str) -> io::Result<FaultFile> {
        let state = &mut *self.lock();
        if state.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = state.inodes.len();
        state.inodes.push(Inode::default());
        state.change_name(NameChange::Create { name: name.to_owned(), inode })?;
        Ok(self.handle(inode))
    }

    fn open(&self, name: &str) -> io::Result<FaultFile> {
        let inode = self.lock().find(name)?;
        Ok(self.handle(inode))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock();
        state.find(from)?;
        state.change_name(NameChange::Rename { from: from.to_owned(), to: to.to_owned() })
    }

    fn link(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock();
        let inode = state.find(from)?;
        state.change_name(NameChange::Create { name: to.to_owned(), inode })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.lock();
        state.find(name)?;
        state.change_name(NameChange::Remove { name: name.to_owned() })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.lock().names.keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let state = &mut *self.lock();
        state.count_sync()?;
        state.sync_names();
        Ok(())
    }

    fn memory(&self) -> &FileMemory {
        &self.memory
    }

    fn available(&self) -> io::Result<u64> {
        Ok(self.lock().free_bytes())
    }
}

/// An open file of a [`FaultDisk`].
#[derive(Clone, Debug)]
pub struct FaultFile {
    disk: FaultDisk,
    inode: usize,
}

impl DiskFile for FaultFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.disk.lock();
        let live = state.inodes[self.inode].live();
        let from = live.get(offset as usize..).unwrap_or_default();
        let count = from.len().min(buf.len());
        if !state.inodes[self.inode].is_readable(offset as usize, count) {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        buf[..count].copy_from_slice(&from[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let state = &mut *self.disk.lock();
        let count = state.admit_write(self.inode, bytes.len(), offset)?;
        state.store(self.inode, &bytes[..count], offset as usize);
        Ok(count)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.lock().inodes[self.inode].live().len() as u64)
    }

    fn is_unlinked(&self) -> bool {
        !self.disk.lock().names.values().any(|inode| *inode == self.inode)
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        let state = &mut *self.disk.lock();
        let missing = size.saturating_sub(state.inodes[self.inode].live().len() as u64);
        if missing > state.free_bytes() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        state.count_change()?;
        state.inodes[self.inode].grow(size as usize);
        Ok(())
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        let state = &mut *self.disk.lock();
        state.count_change()?;
        state.inodes[self.inode].truncate(size as usize);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let state = &mut *self.disk.lock();
        state.count_sync()?;
        state.inodes[self.inode].sync();
        Ok(())
    }
}
