//! Keeps a thread's loop running while the disk blocks that thread in a write to the log.
//!
//! Workers, WAL receivers and the peers thread write the log themselves ([`crate::combiner`]). Each
//! parks its loop for the write. If the write lasts too long, a temporary thread runs the loop, so
//! that clients get answers, and other nodes see a lagging node and not a dead one.
//!
//! Invariant: a stand-in holds the lock for as long as it runs the loop, and is woken when the
//! write ends.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use trefoil_replica::sync::lock;

use crate::clock::uptime_ms;
use crate::spawn::{or_exit, spawn};

/// A write that has taken this long counts as blocked.
const BLOCKED_MS: u64 = 100;

/// The state of a thread's loop, at the point of a turn where it writes the log.
pub(crate) trait Loop: Sized + Send + 'static {
    /// Takes turns while `is_blocked` holds, and returns at the same point of a later turn. It
    /// leaves all writes to the log thread.
    fn stand_in(self, is_blocked: &dyn Fn() -> bool) -> io::Result<Self>;
}

/// Starts one thread's stand-in if its write is overdue at the given time.
type Check = Box<dyn Fn(u64) + Send>;

/// The stand-ins of a node's threads.
#[derive(Default)]
pub(crate) struct StandIns(Mutex<Vec<Check>>);

/// The place where one thread's loop waits during a write.
pub(crate) struct StandIn<L> {
    parked: Mutex<Option<L>>,
    /// When the write in progress counts as blocked, or 0 if there is none.
    blocked_at_ms: AtomicU64,
    is_running: AtomicBool,
    /// Ends the loop's sleep.
    wake: Box<dyn Fn() + Send + Sync>,
}

impl StandIns {
    /// Adds a stand-in for the calling thread.
    pub(crate) fn add<L: Loop>(&self, wake: impl Fn() + Send + Sync + 'static) -> Arc<StandIn<L>> {
        let (parked, blocked_at_ms, is_running) = Default::default();
        let stand_in =
            Arc::new(StandIn { parked, blocked_at_ms, is_running, wake: Box::new(wake) });
        let name = format!("{}-stand-in", std::thread::current().name().unwrap_or_default());
        let checked = Arc::clone(&stand_in);
        lock(&self.0).push(Box::new(move |now_ms| checked.check(&name, now_ms)));
        stand_in
    }

    /// Starts the stand-in of a thread whose write is blocked. A thread that never waits for the
    /// disk must call this several times a second.
    pub(crate) fn check(&self, now_ms: u64) {
        lock(&self.0).iter().for_each(|check| check(now_ms));
    }
}

impl<L: Loop> StandIn<L> {
    /// Parks the loop while `write` runs.
    pub(crate) fn during(&self, parked: L, write: impl FnOnce()) -> L {
        *lock(&self.parked) = Some(parked);
        self.blocked_at_ms.store(uptime_ms() + BLOCKED_MS, SeqCst);
        write();
        self.blocked_at_ms.store(0, SeqCst);
        if self.is_running.load(SeqCst) {
            (self.wake)();
        }
        lock(&self.parked).take().expect("a stand-in puts the loop back")
    }

    fn check(self: &Arc<Self>, name: &str, now_ms: u64) {
        let is_blocked = (1..=now_ms).contains(&self.blocked_at_ms.load(SeqCst));
        if !is_blocked || self.is_running.swap(true, SeqCst) {
            return;
        }
        let this = Arc::clone(self);
        if spawn(name.into(), move || or_exit(this.run())).is_err() {
            // The next check tries again.
            self.is_running.store(false, SeqCst);
        }
    }

    fn run(&self) -> io::Result<()> {
        let mut parked = lock(&self.parked);
        if let Some(taken) = parked.take() {
            *parked = Some(taken.stand_in(&|| self.blocked_at_ms.load(SeqCst) != 0)?);
        }
        self.is_running.store(false, SeqCst);
        Ok(())
    }
}
