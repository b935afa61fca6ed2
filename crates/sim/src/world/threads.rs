//! The threads of a simulated process, and when each runs next.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::{Micros, NEVER};

/// A thread of the server. The simulator runs one step of its driver at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Thread {
    FirstWorker,
    SecondWorker,
    Log,
    /// Background syncs and segment maintenance.
    Sync,
    Applier,
    Peers,
    Control,
    ControlLog,
    Snapshots,
    FeatureLevel,
    /// The export, import and purge of slots, and the catalog.
    Slots,
    /// The WAL receivers of the merging modes.
    Receivers,
    /// Live membership, and the start of the process.
    Membership,
    /// Both ends of the links between a proxy and a node.
    ProxyLinks,
    /// The readers of the changes feed, and the appenders of slots with INTO.
    Changes,
    /// Long commands on detached keys.
    LongCalls,
    /// The timekeeper.
    Clock,
    /// The graceful shutdown.
    Main,
}

const COUNT: usize = Thread::Main as usize + 1;

impl Thread {
    pub(crate) const WORKERS: [Thread; 2] = [Thread::FirstWorker, Thread::SecondWorker];
    /// The threads that wait for the disk.
    pub(crate) const WRITERS: [Thread; 4] =
        [Thread::Log, Thread::Sync, Thread::ControlLog, Thread::Snapshots];
    pub(crate) const ALL: [Thread; COUNT] = [
        Thread::FirstWorker,
        Thread::SecondWorker,
        Thread::Log,
        Thread::Sync,
        Thread::Applier,
        Thread::Peers,
        Thread::Control,
        Thread::ControlLog,
        Thread::Snapshots,
        Thread::FeatureLevel,
        Thread::Slots,
        Thread::Receivers,
        Thread::Membership,
        Thread::ProxyLinks,
        Thread::Changes,
        Thread::LongCalls,
        Thread::Clock,
        Thread::Main,
    ];
}

/// The threads that have been woken and not yet scheduled.
#[derive(Clone, Default)]
pub(super) struct Wakeups(Arc<AtomicU32>);

impl Wakeups {
    pub(super) fn wake(&self, thread: Thread) {
        self.0.fetch_or(1 << thread as u32, Relaxed);
    }

    pub(super) fn waker(&self, thread: Thread) -> Box<dyn Fn() + Send + Sync> {
        let wakeups = self.clone();
        Box::new(move || wakeups.wake(thread))
    }

    pub(super) fn take(&self) -> impl Iterator<Item = Thread> + use<> {
        let woken = self.0.swap(0, Relaxed);
        Thread::ALL.into_iter().filter(move |thread| woken & 1 << *thread as u32 != 0)
    }
}

/// When each thread of a machine runs next.
pub(super) struct Schedule {
    due: [Micros; COUNT],
    stalled_until: [Micros; COUNT],
    is_woken: [bool; COUNT],
    spins: [u32; COUNT],
    /// The earliest of them.
    next: (Micros, Thread),
}

impl Default for Schedule {
    fn default() -> Schedule {
        Schedule {
            due: [NEVER; COUNT],
            stalled_until: [0; COUNT],
            is_woken: [false; COUNT],
            spins: [0; COUNT],
            next: (NEVER, Thread::Main),
        }
    }
}

impl Schedule {
    pub(super) fn next(&self) -> (Micros, Thread) {
        self.next
    }

    pub(super) fn is_woken(&self, thread: Thread) -> bool {
        self.is_woken[thread as usize]
    }

    /// Lets a thread run at `at`, unless it is due earlier.
    pub(super) fn wake(&mut self, thread: Thread, at: Micros) {
        self.set(thread, at.min(self.due[thread as usize]));
        self.is_woken[thread as usize] = true;
    }

    /// Puts a thread to sleep until `at`.
    pub(super) fn set(&mut self, thread: Thread, at: Micros) {
        (self.due[thread as usize], self.is_woken[thread as usize]) = (at, false);
        self.update();
    }

    /// Records whether a thread did not want to sleep after a step. Returns how often in a row that
    /// has happened.
    pub(super) fn count_spins(&mut self, thread: Thread, is_due_at_once: bool) -> u32 {
        let spins = &mut self.spins[thread as usize];
        *spins = if is_due_at_once { *spins + 1 } else { 0 };
        *spins
    }

    /// Keeps a thread from running before `until`.
    pub(super) fn stall(&mut self, thread: Thread, until: Micros) {
        self.stalled_until[thread as usize] = self.stalled_until[thread as usize].max(until);
        self.update();
    }

    pub(super) fn is_stalled(&self, thread: Thread, now: Micros) -> bool {
        self.stalled_until[thread as usize] > now
    }

    fn update(&mut self) {
        self.next = (NEVER, Thread::Main);
        for (index, thread) in Thread::ALL.into_iter().enumerate() {
            let at = self.due[index].max(self.stalled_until[index]);
            if at < self.next.0 {
                self.next = (at, thread);
            }
        }
    }
}
