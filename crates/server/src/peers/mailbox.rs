//! The mailbox through which other threads notify the peers thread.

use std::cell::Cell;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Mutex, PoisonError};

use mio::Waker;
use trefoil_replica::storage::data_dir::LeaderAddress;
use trefoil_transport::Arrival;

/// Accepted connections beyond this many are closed until the thread has taken the others.
const ARRIVALS_MAX: usize = 128;

thread_local! {
    /// `Some` while this thread defers its wake-ups of the peers thread, and `Some(true)` once it
    /// has deferred one.
    static DEFERRED_WAKE: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs `work` with this thread's wake-ups of the peers thread suppressed. Returns its result, and
/// whether there were any.
pub(super) fn without_waking<T>(work: impl FnOnce() -> T) -> (T, bool) {
    let outer = DEFERRED_WAKE.replace(Some(false));
    let result = work();
    (result, DEFERRED_WAKE.replace(outer) == Some(true))
}

/// The result of an attempt to connect to a leader.
pub(super) struct Dialled {
    /// The number of the attempt.
    pub(super) attempt: u64,
    pub(super) leader: LeaderAddress,
    pub(super) result: Result<TcpStream, String>,
}

/// Wakes or stops the peers thread, and passes new connections to it.
pub(crate) struct PeersMailbox {
    waker: Waker,
    dialled: Mutex<Vec<Dialled>>,
    arrivals: Mutex<Vec<Arrival>>,
    /// A wake-up is pending.
    is_wake_pending: AtomicBool,
    /// The peers thread needs a wake-up when the log or the applier advances.
    interested: AtomicBool,
    stop: AtomicBool,
}

impl PeersMailbox {
    pub(super) fn new(waker: Waker) -> PeersMailbox {
        PeersMailbox {
            waker,
            dialled: Mutex::default(),
            arrivals: Mutex::default(),
            is_wake_pending: AtomicBool::new(false),
            interested: AtomicBool::new(true),
            stop: AtomicBool::new(false),
        }
    }

    /// Makes the peers thread take a full turn, unless a wake-up is already pending.
    pub(crate) fn wake(&self) {
        if DEFERRED_WAKE.get().is_some() {
            DEFERRED_WAKE.set(Some(true));
        } else if !self.is_wake_pending.swap(true, Ordering::SeqCst) {
            self.raise_event();
        }
    }

    /// Wakes the peers thread even if a wake-up is pending, because another thread took its event.
    pub(super) fn raise_event(&self) {
        if let Err(error) = self.waker.wake() {
            panic!("the peers thread can't be woken: {error}");
        }
    }

    pub(super) fn is_wake_pending(&self) -> bool {
        self.is_wake_pending.load(Ordering::Relaxed)
    }

    /// Reports that the log or the applier has advanced.
    pub(crate) fn on_progress(&self) {
        // Pairs with the fence in `set_interested`: either this thread sees the flag, or the peers
        // thread sees the progress.
        fence(Ordering::SeqCst);
        if self.interested.load(Ordering::Relaxed) {
            self.wake();
        }
    }

    /// Tells the peers thread to stop.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
        self.wake();
    }

    pub(super) fn set_interested(&self, interested: bool) {
        self.interested.store(interested, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Rearms the wake-up before a turn, and returns whether the peers thread must stop.
    pub(super) fn rearm(&self) -> bool {
        // A swap acquires the work of every thread that found a wake-up pending and sent none.
        self.is_wake_pending.swap(false, Ordering::SeqCst);
        self.stop.load(Ordering::SeqCst)
    }

    pub(super) fn put_arrival(&self, arrival: Arrival) {
        let mut arrivals = self.arrivals.lock().unwrap_or_else(PoisonError::into_inner);
        if arrivals.len() < ARRIVALS_MAX {
            arrivals.push(arrival);
        }
        self.wake();
    }

    pub(super) fn take_arrivals(&self) -> Vec<Arrival> {
        std::mem::take(&mut *self.arrivals.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn put(&self, dialled: Dialled) {
        self.dialled.lock().unwrap_or_else(PoisonError::into_inner).push(dialled);
        self.wake();
    }

    pub(super) fn take(&self) -> Vec<Dialled> {
        std::mem::take(&mut *self.dialled.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
