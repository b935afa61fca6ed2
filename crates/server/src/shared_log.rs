//! Writes the log on the calling thread; see [`crate::combiner`].
//!
//! Invariant: a thread that releases the log's lock then checks the queue again, so no batch is
//! left behind.

use std::sync::{Arc, Mutex};

use trefoil_config::settings::Fsync;
use trefoil_log::FsDisk;
use trefoil_replica::storage::wal::{LogDriver, LogQueue};

use crate::spawn::give_up;

/// After this many consecutive writes, a thread leaves the batches that keep arriving to the log
/// thread.
const WRITES_MAX: usize = 3;

/// The state of the log thread.
pub(crate) type SharedDriver = Arc<Mutex<LogDriver<FsDisk>>>;

/// A handle through which any thread can write the log.
#[derive(Clone)]
pub(crate) struct SharedLog {
    pub(crate) queue: Arc<LogQueue>,
    pub(crate) driver: SharedDriver,
}

impl SharedLog {
    /// Writes the queued batches, or makes sure that another thread will.
    pub(crate) fn write(&self) {
        // During a group commit the log thread holds its lock and waits to be woken.
        let writes_max = if self.queue.fsync() == Fsync::Always { 0 } else { WRITES_MAX };
        for _ in 0..writes_max {
            if !self.queue.has_batches() {
                return;
            }
            let Ok(mut driver) = self.driver.try_lock() else { return };
            if !driver.write_inline().unwrap_or_else(|error| give_up(&error)) {
                break;
            }
        }
        self.queue.pass_on();
    }
}
