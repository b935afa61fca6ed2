//! Decides when to take a snapshot, and advances the running one and the scrubber. The caller paces
//! the steps.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_log::Disk;

use super::policy::AGAIN_AFTER_MS;
use super::{Finished, Snapshot, Step, due};
use crate::health::capacity::DiskMeter;
use crate::health::disk_usage;
use crate::repair::scrub::{Activity, Scrubber, SnapshotState};
use crate::replica::Replica;
use crate::single_leader::replication::{PeerCommand, Role};
use crate::storage::wal::LogHealth;
use crate::sync::lock;

/// How often to check whether an automatic snapshot is due.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const GATE_RETRY: Duration = Duration::from_micros(200);
const SYNC_RETRY: Duration = Duration::from_millis(10);
/// While a snapshot runs, the scrubber looks for new work this often.
const SCRUB_POLL_MS: u64 = 100;
const SURVEY_EVERY_MS: u64 = 1_000;

/// When to call [`Snapshotter::step`] next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// When a snapshot is requested, or after [`CHECK_INTERVAL`]. A stopping driver is done.
    Idle,
    /// As soon as the caller likes.
    Working,
    /// After this time.
    Wait(Duration),
}

/// The driver of a replica's snapshots.
pub struct Snapshotter<D: Disk> {
    replica: Arc<Replica>,
    disk: D,
    wall_ms: fn() -> u64,
    running: Option<Running<D>>,
    scrubber: Scrubber<D>,
    /// The time and result of the scrubber's last step.
    scrubbed: (u64, Activity),
    /// When a snapshot last failed, if that was too recently to try again for a repair.
    failed_ms: Option<u64>,
    /// The number of the last requested scrub that this driver has seen.
    scrub_request: u64,
    /// When the holders of a full disk were last listed.
    surveyed_ms: Option<u64>,
    disk_meter: DiskMeter,
    is_stopping: bool,
}

struct Running<D: Disk> {
    /// `None` until the exclusive gate lets it begin.
    snapshot: Option<Snapshot<D>>,
    /// The log's byte count at the start.
    log_bytes: u64,
}

/// The state of a snapshot after a step.
enum Progress {
    Unfinished(Pace),
    Finished(Finished),
    Cancelled,
}

impl<D: Disk> Snapshotter<D> {
    /// `covered` is the start of the snapshot that recovery loaded.
    pub fn new(replica: Arc<Replica>, disk: D, covered: Lsn, wall_ms: fn() -> u64) -> Self {
        replica.snapshots.on_start(wall_ms(), covered);
        let scrubber = Scrubber::new(Arc::clone(&replica), disk.clone(), wall_ms());
        let mut disk_meter = DiskMeter::default();
        disk_meter.measure(&replica, &disk, wall_ms());
        Snapshotter {
            replica,
            disk,
            wall_ms,
            running: None,
            scrubber,
            scrubbed: (0, Activity::Idle),
            failed_ms: None,
            scrub_request: 0,
            surveyed_ms: None,
            disk_meter,
            is_stopping: false,
        }
    }

    /// Does one small unit of work. After a stop, it only repairs damaged files.
    pub fn step(&mut self) -> Pace {
        if !self.is_stopping && self.replica.snapshots.is_stopping() {
            (self.is_stopping, self.failed_ms) = (true, None);
            self.scrubber.stop();
        }
        let request = self.replica.scrub.requested();
        if std::mem::replace(&mut self.scrub_request, request) != request {
            // The operator may have made room, so the pass must not end on an earlier failure.
            self.failed_ms = None;
            self.replica.log.integrity.lock().has_failed = false;
        }
        self.survey_full_disk();
        self.disk_meter.measure(&self.replica, &self.disk, (self.wall_ms)());
        match (self.step_snapshot(), self.step_scrubber()) {
            (_, Activity::Working) => Pace::Working,
            (Pace::Idle, Activity::Waiting) => Pace::Wait(SYNC_RETRY),
            (Pace::Idle, Activity::Idle) if self.is_stopping => {
                for text in self.replica.log.integrity.lock().damaged.values() {
                    tracing::error!(
                        "stopping without a repair, so the next start may fail: {text}"
                    );
                }
                Pace::Idle
            }
            (pace, _) => pace,
        }
    }

    /// Runs on this thread because it reads the directory, which a health check must not wait for.
    fn survey_full_disk(&mut self) {
        let usage = &self.replica.vitals.disk_usage;
        if self.replica.log.health() == LogHealth::Writing {
            if self.surveyed_ms.take().is_some() {
                lock(usage).clear();
            }
            return;
        }
        let now_ms = (self.wall_ms)();
        if self.surveyed_ms.is_none_or(|at_ms| now_ms.abs_diff(at_ms) >= SURVEY_EVERY_MS) {
            self.surveyed_ms = Some(now_ms);
            let described = disk_usage::describe(&self.replica, &self.disk);
            *lock(usage) = described;
        }
    }

    fn step_scrubber(&mut self) -> Activity {
        let (now_ms, (last_ms, last)) = ((self.wall_ms)(), self.scrubbed);
        let can_wait = last != Activity::Working && now_ms.abs_diff(last_ms) < SCRUB_POLL_MS;
        if self.running.is_some() && can_wait {
            return last;
        }
        self.replica.snapshots.take_wakeup();
        self.failed_ms.take_if(|at_ms| now_ms.abs_diff(*at_ms) >= AGAIN_AFTER_MS);
        let snapshot = match &self.running {
            Some(Running { snapshot: Some(_), .. }) => SnapshotState::Running,
            _ if self.failed_ms.is_some() => SnapshotState::Failed,
            _ => SnapshotState::Pending,
        };
        self.scrubbed = (now_ms, self.scrubber.step(now_ms, snapshot));
        self.scrubbed.1
    }

    fn is_needed_for_repair(&self) -> bool {
        let applied = self.replica.keyspace.sequencer().last_lsn();
        self.replica.replication.role() != Role::Loading
            && self.replica.log.integrity.lock().needs_snapshot(applied)
    }

    fn step_snapshot(&mut self) -> Pace {
        let Some(mut running) = self.running.take().or_else(|| self.begin()) else {
            return Pace::Idle;
        };
        let finished = match self.advance(&mut running.snapshot) {
            Ok(Progress::Unfinished(pace)) => {
                self.running = Some(running);
                return pace;
            }
            Ok(Progress::Finished(finished)) => Ok(Some(finished)),
            Ok(Progress::Cancelled) => abandon(running.snapshot).map(|()| None),
            Err(error) => abandon(running.snapshot).and(Err(error)),
        };
        self.end(finished, running.log_bytes);
        Pace::Idle
    }

    fn begin(&self) -> Option<Running<D>> {
        let (status, now_ms) = (&self.replica.snapshots, (self.wall_ms)());
        crate::export::source::expire(&self.replica, now_ms);
        let is_wanted = status.is_requested() || due(&self.replica, now_ms).is_some();
        let is_wanted = (is_wanted && !self.is_stopping)
            || (self.failed_ms.is_none() && self.is_needed_for_repair());
        let log_bytes = self.replica.log.bytes_logged();
        (is_wanted && status.on_begun(now_ms)).then_some(Running { snapshot: None, log_bytes })
    }

    fn advance(&self, snapshot: &mut Option<Snapshot<D>>) -> io::Result<Progress> {
        if self.replica.snapshots.is_held() || (self.is_stopping && !self.is_needed_for_repair()) {
            return Ok(Progress::Cancelled);
        }
        if snapshot.is_none() {
            *snapshot = Snapshot::begin(&self.replica, self.disk.clone())?;
        }
        Ok(match snapshot.as_mut().map_or(Ok(Step::Blocked), Snapshot::step)? {
            Step::Working => Progress::Unfinished(Pace::Working),
            // The threads that could end the wait have stopped.
            Step::Blocked if self.is_stopping => {
                return Err(io::Error::other("a state transfer or reload was interrupted"));
            }
            Step::Blocked => Progress::Unfinished(Pace::Wait(GATE_RETRY)),
            Step::Syncing => Progress::Unfinished(Pace::Wait(SYNC_RETRY)),
            Step::Done(finished) => Progress::Finished(finished),
        })
    }

    fn end(&mut self, finished: io::Result<Option<Finished>>, log_bytes: u64) {
        let replica = &self.replica;
        self.failed_ms = finished.is_err().then(self.wall_ms);
        match &finished {
            Ok(Some(it)) => tracing::info!("saved a snapshot at record {}", it.start_lsn),
            Ok(None) => {}
            Err(error) => {
                tracing::error!("snapshot failed; the older snapshot and log are kept: {error}");
                replica.log.integrity.lock().repair_error = Some(error.to_string());
            }
        }
        let covered = finished.ok().flatten().map(|it| (it.start_lsn, log_bytes));
        replica.snapshots.on_finished((self.wall_ms)(), covered);
        replica.replication.orders.put(PeerCommand::SnapshotEnded);
        replica.host.wake_peers();
        (0..replica.workers).for_each(|worker| replica.host.wake_worker(worker));
    }
}

fn abandon<D: Disk>(snapshot: Option<Snapshot<D>>) -> io::Result<()> {
    snapshot.map_or(Ok(()), Snapshot::abandon)
}

#[cfg(all(test, not(shuttle)))]
mod tests {
    use trefoil_log::FaultDisk;

    use super::*;
    use crate::exclusive::GateHandle;
    use crate::host::NoHost;

    #[test]
    fn a_stop_ends_the_wait_for_the_gate() {
        let replica = Replica::for_tests(NoHost);
        let mut driver = Snapshotter::new(Arc::clone(&replica), FaultDisk::new(), Lsn::ZERO, || 1);
        assert!(GateHandle::new(0).try_exclusive(&replica.exclusive));
        assert_eq!(replica.snapshots.ask(), Ok(()));
        assert_eq!(driver.step(), Pace::Wait(GATE_RETRY));
        replica.snapshots.stop();
        assert_eq!(driver.step(), Pace::Idle);
        assert!(!replica.snapshots.in_progress());
    }
}
