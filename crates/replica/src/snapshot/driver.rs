//! Decides when to take a snapshot, and advances the running one. The caller paces the steps.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use trefoil_clock::Lsn;
use trefoil_log::Disk;

use super::{Finished, Snapshot, Step, due};
use crate::replica::Replica;
use crate::replication::PeerCommand;

/// How often to check whether an automatic snapshot is due.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const GATE_RETRY: Duration = Duration::from_micros(200);
const SYNC_RETRY: Duration = Duration::from_millis(10);

/// When to call [`Snapshotter::step`] next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// When a snapshot is requested, or after [`CHECK_INTERVAL`].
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
        Snapshotter { replica, disk, wall_ms, running: None }
    }

    /// Does one small unit of work.
    pub fn step(&mut self) -> Pace {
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
        crate::export::expire(&self.replica, now_ms);
        let is_wanted = status.is_requested() || due(&self.replica, now_ms).is_some();
        let log_bytes = self.replica.log.bytes_logged();
        (is_wanted && status.on_begun(now_ms)).then_some(Running { snapshot: None, log_bytes })
    }

    fn advance(&self, snapshot: &mut Option<Snapshot<D>>) -> io::Result<Progress> {
        if self.replica.snapshots.is_cancelled() {
            return Ok(Progress::Cancelled);
        }
        if snapshot.is_none() {
            *snapshot = Snapshot::begin(&self.replica, self.disk.clone())?;
        }
        Ok(match snapshot.as_mut().map_or(Ok(Step::Blocked), Snapshot::step)? {
            Step::Working => Progress::Unfinished(Pace::Working),
            Step::Blocked => Progress::Unfinished(Pace::Wait(GATE_RETRY)),
            Step::Syncing => Progress::Unfinished(Pace::Wait(SYNC_RETRY)),
            Step::Done(finished) => Progress::Finished(finished),
        })
    }

    fn end(&self, finished: io::Result<Option<Finished>>, log_bytes: u64) {
        let replica = &self.replica;
        match &finished {
            Ok(Some(it)) => tracing::info!("saved a snapshot at record {}", it.start_lsn),
            Ok(None) => {}
            Err(error) => {
                tracing::error!("snapshot failed; the write-ahead log still has all data: {error}");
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
