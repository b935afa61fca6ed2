//! Finds within seconds what an operator has done to the directory: files that were deleted,
//! truncated, replaced or added. It reads a few headers; flipped bits are left to the passes.

use trefoil_clock::SortedSet;
use trefoil_log::control::CONTROL_LOG;
use trefoil_log::{Disk, LOG_END, LOG_END_COPY, mirror, parse_segment_name};

use super::pass::report_minor_faults;
use super::sweep::{Samples, Sweep};
use crate::replica::Replica;
use crate::storage::data_dir::GENERATION;
use crate::storage::identity;
use crate::storage::metadata;
use crate::storage::wal::check_directory;

const INTERVAL_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Watch {
    checked_ms: u64,
    samples: Samples,
    /// The small files that existed at the last check.
    present: SortedSet<&'static str>,
    /// The running check of the small files and the control log.
    metadata: Option<metadata::Pending>,
    /// The directory has another's files, and this node could not leave it.
    pub(super) is_blocked: bool,
}

/// Those of the small files that exist and that a start cannot do without.
fn present(names: &[String]) -> SortedSet<&'static str> {
    let watched = [identity::FILE, LOG_END, LOG_END_COPY, CONTROL_LOG];
    watched.into_iter().filter(|name| names.iter().any(|it| it == name)).collect()
}

impl Watch {
    pub(super) fn new<D: Disk>(replica: &Replica, disk: &D) -> Watch {
        let mut samples = Samples::default();
        // This only records where the log ends now.
        Sweep::<D::File>::of_samples(&replica.log, disk, &mut samples);
        Watch { samples, present: present(&disk.list().unwrap_or_default()), ..Watch::default() }
    }

    /// Checks the files if that is due, or if another thread has found damage.
    pub(super) fn step<D: Disk>(&mut self, replica: &Replica, disk: &D, now_ms: u64) {
        let log = &replica.log;
        self.metadata.take_if(|it| it.poll(replica, now_ms).is_some());
        if now_ms.abs_diff(self.checked_ms) < INTERVAL_MS && !log.integrity.lock().is_tampered {
            return;
        }
        self.checked_ms = now_ms;
        self.is_blocked = !check_directory(log, disk);
        if self.is_blocked {
            return;
        }
        report_minor_faults(replica);
        let Some(mut sweep) = Sweep::of_samples(log, disk, &mut self.samples) else { return };
        while !sweep.is_done() {
            sweep.step(log, disk);
        }
        let has_changed = self.has_changed(replica, disk);
        let mut state = log.integrity.lock();
        if !std::mem::take(&mut state.is_tampered) && !has_changed {
            return;
        }
        // An operator's mistake seldom hits one file alone.
        (state.may_lack_files, state.is_check_wanted) = (true, true);
        drop(state);
        log.ring();
        self.metadata = Some(metadata::check(replica, disk, now_ms));
    }

    /// Makes the next step check the files.
    pub(super) fn expire(&mut self) {
        self.checked_ms = 0;
    }

    /// Whether a small file was deleted or replaced, or a segment has appeared.
    fn has_changed<D: Disk>(&mut self, replica: &Replica, disk: &D) -> bool {
        let Ok(names) = disk.list() else { return false };
        let before = std::mem::replace(&mut self.present, present(&names));
        let layout = replica.log.changes_hold.layout();
        let is_unknown = |first| layout.segments.iter().all(|it| it.first_seq != first);
        if names.iter().any(|name| parse_segment_name(name).is_some_and(is_unknown)) {
            // Only the log thread can tell a stray from a segment that it has just started.
            replica.log.integrity.lock().is_check_wanted = true;
            replica.log.ring();
        }
        before.iter().any(|name| !self.present.contains(name))
            || [identity::FILE, GENERATION].iter().any(|it| mirror::replacement(disk, it).is_some())
    }
}
