//! Who hands work to the next thread, and would only wait afterwards, does that work itself (docs/adr/0030).
//!
//! A write that waits for other replicas passes the log and the links on each of them. These take microseconds; waking a thread for each takes
//! longer. So the state of the log thread and of the peers thread lies under a lock that they let go while they sleep, and whoever finds it free
//! takes their turn (Hendler, Incze, Shavit, Tzafrir: Flat Combining, 2010).
//!
//! Invariants: nobody but its own thread waits for one of these locks; who finds one taken wakes that thread, so no turn is left out; a turn is
//! taken with no other lock held; workers take none, since a disk may keep one waiting.

use std::sync::{Arc, Mutex};

use trefoil_log::FsDisk;
use trefoil_replica::wal::{LogDriver, LogQueue};

use crate::peers::SharedLinks;
use crate::threads::give_up;

/// The state of the log thread.
pub(crate) type SharedDriver = Arc<Mutex<LogDriver<FsDisk>>>;

/// See the module.
#[derive(Clone)]
pub(crate) struct Baton {
    pub(crate) queue: Arc<LogQueue>,
    pub(crate) driver: SharedDriver,
    pub(crate) links: SharedLinks,
}

impl Baton {
    /// Does some work that is soon over, writes what was put into the log's queue, and tells other nodes what comes of both.
    pub(crate) fn carry(&self, work: impl FnOnce()) {
        self.links.tell_after(|| {
            work();
            self.write();
        });
    }

    fn write(&self) {
        let is_awaited = self.queue.is_urgent() && self.queue.bytes() > 0;
        match is_awaited.then(|| self.driver.try_lock().ok()).flatten() {
            Some(mut driver) => driver.write_inline().unwrap_or_else(|error| give_up(&error)),
            None => self.queue.pass_on(),
        }
    }
}
