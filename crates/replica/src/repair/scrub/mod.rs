//! The scrubber: finds damaged files on a running node, and follows their repair from memory.
//!
//! The snapshot driver steps it, and takes the snapshots that repairs need. The log thread does the
//! rest of a repair. Every step leaves the files at least as recoverable as they were before it.

mod pass;
mod progress;
pub mod state;
mod sweep;
mod watch;

use std::sync::Arc;

use trefoil_clock::SortedSet;
use trefoil_log::Disk;

use self::pass::Passes;
use self::progress::{Cursor, ProgressFile};
use self::sweep::Sweep;
use self::watch::Watch;
use crate::repair::scrub::state::Check;
use crate::replica::Replica;
use crate::single_leader::replication::PeerCommand;

/// How long a pass or a shutdown waits for another thread. A repair continues after that.
const WAIT_MAX_MS: u64 = 5_000;
/// The pause between two inspections, which limits the cost of a reader that fails repeatedly.
const INSPECTION_PAUSE_MS: u64 = 200;
/// A longer time between two steps may be a jump of the clock.
const STEP_MAX_MS: u64 = 2_000;

/// How soon the scrubber needs its next step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Activity {
    /// Within a second.
    Idle,
    /// Shortly, because it waits for another thread.
    Waiting,
    Working,
}

/// The driver of [`Check::Files`].
pub(crate) struct Scrubber<D: Disk> {
    replica: Arc<Replica>,
    disk: D,
    passes: Passes<D>,
    watch: Watch,
    progress: ProgressFile,
    /// The unpaced check of the files that readers have failed on, and their names.
    inspection: Option<(Sweep<D::File>, SortedSet<String>)>,
    inspection_pause_ms: u64,
    /// The damaged files that the status shows.
    reported: SortedSet<String>,
    /// Whether the log thread's last step of their repair had failed.
    has_failed: bool,
    /// How long the repair has been without a running snapshot.
    repair_waited_ms: u64,
    stepped_ms: u64,
    is_stopping: bool,
}

impl<D: Disk> Scrubber<D> {
    pub(crate) fn new(replica: Arc<Replica>, disk: D, now_ms: u64) -> Scrubber<D> {
        let (progress, cursor) = ProgressFile::load(&disk, &replica.scrub);
        replica.scrub.update(Check::Files, |status| status.applies = true);
        Scrubber {
            passes: Passes::new(cursor, replica.scrub.get(Check::Files).verified_ms),
            watch: Watch::new(&replica, &disk),
            replica,
            disk,
            progress,
            inspection: None,
            inspection_pause_ms: 0,
            reported: SortedSet::new(),
            has_failed: false,
            repair_waited_ms: 0,
            stepped_ms: now_ms,
            is_stopping: false,
        }
    }

    /// Prepares for shutdown: ends the passes, and checks once more that no file is missing.
    pub(crate) fn stop(&mut self) {
        (self.is_stopping, self.inspection_pause_ms, self.repair_waited_ms) = (true, 0, 0);
        self.inspection = None;
        self.replica.log.integrity.lock().may_lack_files = true;
        self.watch.expire();
        self.progress.expire();
    }

    /// Does one small unit of work.
    pub(crate) fn step(&mut self, now_ms: u64, snapshot: SnapshotState) -> Activity {
        let elapsed_ms = now_ms.saturating_sub(self.stepped_ms).min(STEP_MAX_MS);
        self.stepped_ms = now_ms;
        self.watch.step(&self.replica, &self.disk, now_ms);
        if self.watch.is_blocked {
            return Activity::Idle;
        }
        let inspection = self.inspect(elapsed_ms);
        let repair = self.follow_repair(elapsed_ms, snapshot);
        let mut activity = inspection.max(repair);
        if !self.is_stopping {
            let is_repairing = repair != Activity::Idle;
            let pass =
                self.passes.step(&self.replica, &self.disk, now_ms, elapsed_ms, is_repairing);
            activity = activity.max(pass);
        }
        // After a restart, the damage that this pass has found is no longer known.
        let cursor =
            if self.reported.is_empty() { &self.passes.cursor } else { &Cursor::default() };
        self.progress.save(&self.disk, &self.replica.scrub, cursor, now_ms);
        activity
    }

    fn inspect(&mut self, elapsed_ms: u64) -> Activity {
        let log = &self.replica.log;
        let Some((sweep, suspects)) = &mut self.inspection else {
            return self.begin_inspection(elapsed_ms);
        };
        sweep.skip_obsolete(log);
        sweep.step(log, &self.disk);
        if sweep.is_done() {
            if !suspects.is_empty() {
                log.integrity.lock().suspects.retain(|name| !suspects.contains(name));
                self.notify_full_syncs();
            }
            (self.inspection, self.inspection_pause_ms) = (None, INSPECTION_PAUSE_MS);
        }
        Activity::Working
    }

    fn begin_inspection(&mut self, elapsed_ms: u64) -> Activity {
        self.inspection_pause_ms = self.inspection_pause_ms.saturating_sub(elapsed_ms);
        let mut state = self.replica.log.integrity.lock();
        let suspects = state.suspects.clone();
        if self.inspection_pause_ms > 0 {
            return if suspects.is_empty() { Activity::Idle } else { Activity::Waiting };
        }
        if !std::mem::take(&mut state.may_lack_files) && suspects.is_empty() {
            return Activity::Idle;
        }
        drop(state);
        let sweep = Sweep::of_suspects(&self.replica.log, &self.disk, &suspects);
        self.inspection = sweep.zip(Some(suspects));
        if self.inspection.is_some() { Activity::Working } else { Activity::Idle }
    }

    /// Publishes the damaged files. Returns `Idle` unless their repair is making progress.
    fn follow_repair(&mut self, elapsed_ms: u64, snapshot: SnapshotState) -> Activity {
        let Replica { log, scrub, .. } = &*self.replica;
        let mut state = log.integrity.lock();
        let error = state.repair_error.take();
        let (damaged, has_failed) = (state.damaged.clone(), state.has_failed);
        let needs_log =
            state.discard.is_none_or(|it| it.is_covered) && state.last_damaged_segment().is_some();
        drop(state);
        self.repair_waited_ms += elapsed_ms;
        if !self.reported.iter().eq(damaged.keys()) {
            for name in self.reported.iter().filter(|name| !damaged.contains_key(*name)) {
                tracing::warn!("repaired the damage to {name}; check this node's disk");
                scrub.on_repaired(Check::Files, name);
            }
            for (name, text) in &damaged {
                scrub.on_fault(Check::Files, name, text.clone());
            }
            (self.reported, self.repair_waited_ms) = (damaged.keys().cloned().collect(), 0);
            self.notify_full_syncs();
        }
        if let Some(error) = error {
            for (name, text) in &damaged {
                let text = format!(
                    "{text}. Its repair has failed: {error}. Keep the node running, and free \
                     space or repair the disk"
                );
                scrub.on_fault(Check::Files, name, text);
            }
        }
        if std::mem::replace(&mut self.has_failed, has_failed) != has_failed {
            self.notify_full_syncs();
        }
        if needs_log {
            log.ring();
        }
        if snapshot == SnapshotState::Running {
            self.repair_waited_ms = 0;
            scrub.update(Check::Files, |it| it.activity += u64::from(!self.reported.is_empty()));
        }
        let is_stuck = (has_failed && needs_log)
            || snapshot == SnapshotState::Failed
            || self.repair_waited_ms >= WAIT_MAX_MS;
        if self.reported.is_empty() || is_stuck { Activity::Idle } else { Activity::Waiting }
    }

    /// A full sync waits while a file is in doubt.
    fn notify_full_syncs(&self) {
        self.replica.replication.orders.put(PeerCommand::SnapshotEnded);
        self.replica.host.wake_peers();
    }
}

/// The state of the snapshot that a repair may be waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SnapshotState {
    /// None has begun.
    Pending,
    Running,
    /// The last attempt failed, and the next is not due yet.
    Failed,
}
