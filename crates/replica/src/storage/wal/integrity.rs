//! What is known about damage to the log and the snapshot, shared by their readers, the scrubber
//! and the log thread.
//!
//! Readers only raise suspicions, because a file can also vanish through ordinary retention. The
//! scrubber confirms them. A damaged segment is repaired in three steps: the log thread starts a
//! new segment, a snapshot covers the damaged records, and the log thread discards the log up to
//! there.

use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard};

use trefoil_clock::{Identity, Lsn, SortedMap, SortedSet};
use trefoil_log::{FrameSeq, SegmentInfo, SnapshotHeader, parse_segment_name};

use crate::storage::recovery::Report;
use crate::sync::lock;

/// The part of the log that a repair discards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Discard {
    /// It ends with the segment that has this frame.
    pub(crate) through: FrameSeq,
    /// The snapshot that replaces it must start at or after this record.
    pub(crate) lsn: Lsn,
    /// The first frame of the segment that was started for the repair.
    pub(crate) new_segment: FrameSeq,
    /// That snapshot is complete.
    pub(crate) is_covered: bool,
}

#[derive(Default)]
pub(crate) struct IntegrityState {
    /// The owner of the files, once they are loaded.
    pub(crate) identity: Option<Identity>,
    /// The name and start of the snapshot that must exist.
    pub(crate) snapshot: Option<(String, Lsn)>,
    pub(crate) snapshots_saved: u64,
    /// The segments and snapshots that recovery has found sound, or has not needed.
    pub(crate) loaded: Vec<String>,
    /// This node's snapshots that a failed save may have left beside the required one.
    pub(crate) leftovers: Vec<String>,
    /// The snapshots that recovery could not use. The next snapshot sets them aside.
    pub(crate) rejected: Vec<String>,
    /// Says why a restart would not load this node's files.
    pub(crate) displaced: Option<String>,
    /// A file has changed behind the node's back, so others may have too.
    pub(crate) is_tampered: bool,
    /// Rises when a truncation or full sync begins, which makes running checks meaningless.
    pub(crate) generation: u64,
    pub(crate) is_replacing: bool,
    /// Segments that start at or before this frame may be gone because of retention.
    pub(crate) retired: FrameSeq,
    /// The files that readers have failed on. A name stays until the file is checked.
    pub(crate) suspects: SortedSet<String>,
    /// A reader did not find its records, perhaps because a file was deleted.
    pub(crate) may_lack_files: bool,
    /// The damaged segments and snapshots, each with a description.
    pub(crate) damaged: SortedMap<String, String>,
    /// How many there have been.
    pub(crate) found: u64,
    pub(crate) discard: Option<Discard>,
    /// The log thread's last step of a repair failed.
    pub(crate) has_failed: bool,
    /// Why a new segment or snapshot has failed, until the scrubber reports it.
    pub(crate) repair_error: Option<String>,
    /// The log thread must check the files that it has open.
    pub(crate) is_check_wanted: bool,
    /// The lost spares, stray segments and damaged end marks that its unreported checks have found,
    /// and whether each is repaired.
    pub(crate) minor_faults: Option<Vec<(String, bool)>>,
}

impl IntegrityState {
    pub(crate) fn last_damaged_segment(&self) -> Option<FrameSeq> {
        self.damaged.keys().filter_map(|name| parse_segment_name(name)).max()
    }

    pub(crate) fn on_damage(&mut self, name: String, text: String) {
        if self.damaged.contains_key(&name) {
            return;
        }
        tracing::error!("{text}. Repairing it from memory; keep this node running");
        let segment = parse_segment_name(&name);
        self.discard.take_if(|it| Some(it.through) < segment);
        self.damaged.insert(name, text);
        self.found += 1;
        self.is_tampered = true;
    }

    /// Records that the node has moved to another folder, where it lacks some of its files.
    pub(crate) fn on_withdrawn(&mut self) {
        (self.is_tampered, self.is_check_wanted) = (true, true);
    }

    /// Whether a snapshot that starts at `lsn` would advance a repair.
    pub(crate) fn needs_snapshot(&self, lsn: Lsn) -> bool {
        let for_log = self.discard.is_some_and(|it| !it.is_covered && it.lsn <= lsn);
        let for_snapshot = self.damaged.keys().any(|name| parse_segment_name(name).is_none());
        !self.is_replacing && (for_log || for_snapshot)
    }

    /// The files that this node has loaded or left behind.
    pub(crate) fn known_files(&self) -> impl Iterator<Item = &String> {
        self.loaded.iter().chain(&self.leftovers)
    }

    /// Whether this node has loaded or saved a snapshot, and does not know it to be damaged.
    pub(crate) fn is_own_snapshot(&self, name: &str, header: &SnapshotHeader) -> bool {
        let is_known = match &self.snapshot {
            Some((required, start)) if required == name => header.start_lsn == *start,
            _ => self.known_files().any(|it| it == name),
        };
        is_known && Some(header.identity) == self.identity && !self.damaged.contains_key(name)
    }

    /// Records a new snapshot. `discard` is the value from before it began.
    pub(crate) fn on_saved(&mut self, name: String, start: Lsn, discard: Option<Discard>) {
        self.snapshot = Some((name, start));
        self.snapshots_saved += 1;
        if let Some(current) = &mut self.discard {
            current.is_covered |= discard == Some(*current) && current.lsn <= start;
        }
        self.damaged.retain(|name, _| parse_segment_name(name).is_some());
        self.loaded.retain(|name| parse_segment_name(name).is_some());
        self.rejected.clear();
    }

    /// Records that the log now starts with frame `first`.
    pub(crate) fn on_retired(&mut self, first: FrameSeq) {
        self.retired = FrameSeq(first.0 - 1);
        // Until a repair has removed all of its segments, the log may start with void records.
        if self.discard.is_none_or(|it| it.through < first) {
            self.damaged.retain(|name, _| parse_segment_name(name).is_none_or(|it| it >= first));
            self.has_failed &= self.last_damaged_segment().is_some();
        }
    }

    /// Suspends checks and repairs until the log driver continues.
    pub(crate) fn on_replacing(&mut self) {
        self.generation += 1;
        (self.is_replacing, self.discard) = (true, None);
    }

    /// Records the files that recovery has loaded.
    pub(crate) fn on_loaded(&mut self, report: &Report) {
        self.identity = Some(report.identity);
        self.snapshot = report.snapshot_name.clone().map(|name| (name, report.snapshot_lsn));
        let segments = report.log.end.segments.iter().map(SegmentInfo::name);
        self.loaded = segments.chain(report.snapshots.iter().cloned()).collect();
        self.rejected = report.rejected.iter().map(|it| it.name.clone()).collect();
        self.leftovers.clear();
        self.retired = FrameSeq::default();
        self.damaged.clear();
        self.has_failed = false;
    }
}

/// The lock around [`IntegrityState`]. No disk I/O happens while that is locked.
#[derive(Default)]
pub(crate) struct Integrity {
    state: Mutex<IntegrityState>,
    /// Whether [`IntegrityState::displaced`] is set, for the write path.
    pub(crate) is_displaced: AtomicBool,
    /// Held during a check of the directory.
    pub(crate) checking: Mutex<()>,
}

impl Integrity {
    pub(crate) fn lock(&self) -> MutexGuard<'_, IntegrityState> {
        lock(&self.state)
    }

    /// Whether a file is being checked, or is damaged and the log thread can go on with its repair.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let state = self.lock();
        !state.suspects.is_empty() || !(state.damaged.is_empty() || state.has_failed)
    }
}
