//! The log thread and the sync thread of a simulated process.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use trefoil_log::FaultDisk;
use trefoil_replica::storage::wal::{LogDriver, LogFailure, SyncThread, Syncer};
use trefoil_replica::storage::wal_tasks::LogTasks;

use super::clock::uptime_ms;

/// The log driver, and the jobs that it has left to the sync thread.
pub(super) struct LogWriter {
    pub(super) driver: LogDriver<FaultDisk>,
    tasks: LogTasks<FaultDisk>,
    sync: Arc<Mutex<SyncThread<FaultDisk>>>,
    /// The failure that ends the process.
    pub(super) failure: Option<LogFailure>,
    pub(super) is_stopped: bool,
}

impl LogWriter {
    pub(super) fn new(driver: LogDriver<FaultDisk>, tasks: LogTasks<FaultDisk>) -> LogWriter {
        let (syncer, sync) = Syncer::pair(&tasks.replica.log);
        let sync = Arc::new(Mutex::new(sync));
        let shared = Arc::clone(&sync);
        let syncer = syncer.before_waiting(Box::new(move || run_jobs(&shared)));
        let clock = Arc::new(|| Duration::from_millis(uptime_ms()));
        let driver = driver.with_syncer(syncer).with_clock(clock);
        LogWriter { driver, tasks, sync, failure: None, is_stopped: false }
    }

    /// Runs one turn of the log thread, and returns the time of the next.
    pub(super) fn step(&mut self, now_ms: u64) -> Option<u64> {
        match self.tasks.turn(&mut self.driver) {
            Ok(goes_on) => self.is_stopped = !goes_on,
            Err(failure) => self.failure = Some(failure),
        }
        self.driver.next_timeout().map(|timeout| now_ms + timeout.as_millis() as u64)
    }

    pub(super) fn write_inline(&mut self) {
        if let Err(failure) = self.driver.write_inline() {
            self.failure = Some(failure);
        }
    }

    /// Runs one turn of the sync thread.
    pub(super) fn sync(&self) {
        run_jobs(&self.sync);
    }
}

fn run_jobs(sync: &Mutex<SyncThread<FaultDisk>>) {
    sync.lock().unwrap_or_else(PoisonError::into_inner).run_pending();
}
