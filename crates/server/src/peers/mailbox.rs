//! How other threads reach the peers thread.

use std::cell::Cell;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Mutex, PoisonError};

use mio::Waker;
use trefoil_replica::data_dir::LeaderAddress;
use trefoil_transport::Arrival;

/// Accepted connections beyond this many are closed until the thread has taken the others.
const ARRIVALS_MAX: usize = 128;

thread_local! {
    /// Some: this thread holds its rings back; whether there were any.
    static HELD_BACK: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Does some work during which this thread does not wake the peers thread. Whether it would have.
pub(super) fn without_ringing(work: impl FnOnce()) -> bool {
    let outer = HELD_BACK.replace(Some(false));
    work();
    HELD_BACK.replace(outer) == Some(true)
}

/// What came of dialling a leader.
pub(super) struct Dialled {
    /// Which attempt it was.
    pub(super) attempt: u64,
    pub(super) leader: LeaderAddress,
    pub(super) result: Result<TcpStream, String>,
}

/// See the module.
pub(crate) struct PeersMailbox {
    waker: Waker,
    dialled: Mutex<Vec<Dialled>>,
    arrivals: Mutex<Vec<Arrival>>,
    /// It was woken and has not looked yet.
    rung: AtomicBool,
    /// Progress of the log and of the applier matters to somebody.
    interested: AtomicBool,
    stop: AtomicBool,
}

impl PeersMailbox {
    pub(super) fn new(waker: Waker) -> PeersMailbox {
        PeersMailbox {
            waker,
            dialled: Mutex::default(),
            arrivals: Mutex::default(),
            rung: AtomicBool::new(false),
            interested: AtomicBool::new(true),
            stop: AtomicBool::new(false),
        }
    }

    /// Makes the thread look at everything. Whoever rang before has woken it already.
    pub(crate) fn wake(&self) {
        if HELD_BACK.get().is_some() {
            HELD_BACK.set(Some(true));
        } else if !self.rung.swap(true, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            panic!("the peers thread can't be woken: {error}");
        }
    }

    /// The log or the applier has come further.
    pub(crate) fn on_progress(&self) {
        // With the fence in `set_interested`: either this sees the flag, or that thread sees the progress.
        fence(Ordering::SeqCst);
        if self.interested.load(Ordering::Relaxed) {
            self.wake();
        }
    }

    /// Ends the thread.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
        self.wake();
    }

    pub(super) fn set_interested(&self, interested: bool) {
        self.interested.store(interested, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// For the thread, before it looks: rings after this wake it anew. Whether it is to end.
    pub(super) fn listen(&self) -> bool {
        self.rung.store(false, Ordering::SeqCst);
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
