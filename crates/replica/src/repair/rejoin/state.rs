//! The state that a running node keeps for a later [rejoin](crate::repair::rejoin).
//!
//! Invariant: while the file `node.replicated` exists, another member has every write that this
//! member has acknowledged.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use trefoil_clock::{ClusterId, NodeId};
use trefoil_log::{Disk, read_small_file, replace_small_file};

use crate::peers::link::Hook;
use crate::sync::lock;

pub(crate) const REPLICATED: &str = "node.replicated";

/// A data directory whose type is hidden, so that a replica need not be generic.
pub(crate) trait SmallFiles: Send + Sync {
    fn load(&self, name: &str) -> io::Result<Option<Vec<u8>>>;
    /// Replaces a file durably, or with `None` deletes it.
    fn store(&self, name: &str, bytes: Option<&[u8]>) -> io::Result<()>;
}

impl<D: Disk> SmallFiles for D {
    fn load(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        read_small_file(self, name)
    }

    fn store(&self, name: &str, bytes: Option<&[u8]>) -> io::Result<()> {
        if let Some(bytes) = bytes {
            return replace_small_file(self, name, bytes);
        }
        match self.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.sync_dir(),
        }
    }
}

/// The damaged node that this node replaces.
#[derive(Clone, Copy, Debug)]
pub struct Predecessor {
    /// Its id.
    pub node: NodeId,
    /// The cluster id that it shared with all its peers.
    pub cluster: ClusterId,
    /// The time of the rejoin, in Unix milliseconds.
    pub replaced_ms: u64,
}

/// Lets its holder acknowledge writes that no other member has.
#[derive(Clone, Default, Debug)]
pub struct SoleCopyPermit(Arc<()>);

#[derive(Default)]
struct Marker {
    may_exist: bool,
    /// The original of all permits.
    permit: SoleCopyPermit,
    issued: u64,
}

/// Shared by the workers, the control driver and the recorder.
#[derive(Default)]
pub struct RejoinState {
    /// Set if this process has started during a rejoin.
    pub predecessor: OnceLock<Predecessor>,
    /// Wakes the thread of the [`LevelPoller`](crate::control::level_poller::LevelPoller).
    pub on_change: Hook,
    pub(crate) files: OnceLock<Box<dyn SmallFiles>>,
    is_registered: AtomicBool,
    marker: Mutex<Marker>,
}

impl RejoinState {
    pub(crate) fn attach(&self, files: Box<dyn SmallFiles>) {
        lock(&self.marker).may_exist = !matches!(files.load(REPLICATED), Ok(None));
        self.files.get_or_init(|| files);
    }

    /// The members, the epoch or the role have changed. Until the cluster has registered this
    /// process, its view may be an old one from the control log.
    pub fn note_change(&self, is_registered: bool) {
        self.is_registered.store(is_registered, Relaxed);
        self.on_change.call();
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.is_registered.load(Relaxed)
    }

    /// Deletes `node.replicated`, which then stays absent while the permit exists. It waits for the
    /// disk only if there is such a file.
    ///
    /// # Errors
    /// The file cannot be deleted.
    pub fn permit_sole_copies(&self) -> io::Result<SoleCopyPermit> {
        let mut marker = lock(&self.marker);
        if let Some(files) = self.files.get().filter(|_| marker.may_exist) {
            files.store(REPLICATED, None)?;
            marker.may_exist = false;
        }
        marker.issued += 1;
        Ok(marker.permit.clone())
    }

    /// Whether [`RejoinState::permit_sole_copies`] may have to wait for the disk.
    pub fn may_be_marked(&self) -> bool {
        self.marker.try_lock().map_or(true, |marker| marker.may_exist)
    }

    /// The number of permits so far, or `None` while one is held.
    pub(crate) fn returned_permits(&self) -> Option<u64> {
        let mut marker = lock(&self.marker);
        Arc::get_mut(&mut marker.permit.0).is_some().then_some(marker.issued)
    }

    /// Writes `node.replicated`, unless more than `permits` have been issued.
    pub(crate) fn mark_replicated(&self, node: NodeId, permits: u64) -> io::Result<()> {
        let mut marker = lock(&self.marker);
        let Some(files) = self.files.get().filter(|_| marker.issued == permits) else {
            return Ok(());
        };
        assert_eq!(Arc::strong_count(&marker.permit.0), 1, "no permit is held beside the marker");
        marker.may_exist = true;
        files.store(REPLICATED, Some(node.to_string().as_bytes()))
    }
}

/// Whether the directory has a valid `node.replicated`.
pub(crate) fn is_marked_replicated(files: &dyn SmallFiles, node: NodeId) -> bool {
    files.load(REPLICATED).is_ok_and(|bytes| bytes == Some(node.to_string().into_bytes()))
}

#[cfg(test)]
mod tests {
    use trefoil_log::FaultDisk;

    use super::*;

    #[test]
    fn a_permit_durably_deletes_the_marker_and_outdates_earlier_evidence() {
        let (disk, state, node) = (FaultDisk::new(), RejoinState::default(), NodeId(1));
        state.attach(Box::new(disk.clone()));
        state.mark_replicated(node, 0).expect("room");
        assert!(is_marked_replicated(&disk, node) && !is_marked_replicated(&disk, NodeId(2)));
        let permit = state.permit_sole_copies().expect("a sound disk");
        assert_eq!(state.returned_permits(), None);
        drop(permit);
        assert_eq!(state.returned_permits(), Some(1));
        state.mark_replicated(node, 0).expect("nothing to do");
        disk.crash(1);
        assert!(!is_marked_replicated(&disk, node));
    }

    #[test]
    #[should_panic(expected = "no permit is held beside the marker")]
    fn a_marker_beside_a_permit_is_noticed() {
        let state = RejoinState::default();
        state.attach(Box::new(FaultDisk::new()));
        let _permit = state.permit_sole_copies().expect("a sound disk");
        _ = state.mark_replicated(NodeId(1), 1);
    }
}
