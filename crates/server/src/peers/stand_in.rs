//! Keeps a follower's links alive while its disk blocks the peers thread in a write to the log.
//!
//! The peers thread parks its loop for the write. If that lasts too long, a temporary thread runs
//! the loop, so that the leader sees a lagging follower and not a dead one.
//!
//! Invariant: the stand-in holds the lock for as long as it runs the loop, and is woken when the
//! write ends.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Links, PeersThread};
use crate::clock::uptime_ms;
use crate::spawn::{or_exit, spawn};

/// A write that has taken this long counts as blocked.
const BLOCKED_MS: u64 = 100;

type Loop = (PeersThread, Box<Links>);

/// The place where the peers thread's loop waits during a write.
#[derive(Default)]
pub(crate) struct StandIn {
    parked: Mutex<Option<Loop>>,
    /// When the write in progress counts as blocked, or 0 if there is none.
    blocked_at_ms: AtomicU64,
    is_running: AtomicBool,
}

impl StandIn {
    /// Parks the loop, which must be in the middle of a turn, while `write` runs.
    pub(super) fn during(&self, (thread, links): Loop, write: impl FnOnce()) -> Loop {
        let mailbox = Arc::clone(&links.mailbox);
        *self.lock() = Some((thread, links));
        self.blocked_at_ms.store(uptime_ms() + BLOCKED_MS, SeqCst);
        write();
        self.blocked_at_ms.store(0, SeqCst);
        if self.is_running.load(SeqCst) {
            mailbox.wake();
        }
        self.lock().take().expect("a stand-in puts the loop back")
    }

    /// Starts the stand-in if a write is blocked. A thread that never waits for the disk must call
    /// this several times a second.
    pub(crate) fn check(self: &Arc<Self>, now_ms: u64) {
        let is_blocked = (1..=now_ms).contains(&self.blocked_at_ms.load(SeqCst));
        if !is_blocked || self.is_running.swap(true, SeqCst) {
            return;
        }
        let this = Arc::clone(self);
        if spawn("peers-stand-in".into(), move || or_exit(this.run())).is_err() {
            // The next check tries again.
            self.is_running.store(false, SeqCst);
        }
    }

    fn run(&self) -> io::Result<()> {
        let mut parked = self.lock();
        if let Some((mut thread, mut links)) = parked.take() {
            while self.blocked_at_ms.load(SeqCst) != 0 {
                links.respond(false);
                links = thread.sleep(links)?;
                links.mailbox.rearm();
                links.receive();
            }
            // This repeats an order to stop, whose wake-up the loop above may have taken.
            links.mailbox.wake();
            *parked = Some((thread, links));
        }
        self.is_running.store(false, SeqCst);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Option<Loop>> {
        self.parked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
