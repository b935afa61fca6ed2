//! The mailbox through which other threads notify the control thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use mio::Waker;
use trefoil_cluster::control::Ticket;

/// Wakes or stops the control thread, and returns finished writes to it.
pub(crate) struct ControlMailbox {
    waker: Waker,
    /// The control log writes that have become durable.
    persisted: Mutex<Vec<Ticket>>,
    /// A wake-up is pending.
    is_woken: AtomicBool,
    stop: AtomicBool,
}

impl ControlMailbox {
    pub(super) fn new(waker: Waker) -> ControlMailbox {
        ControlMailbox {
            waker,
            persisted: Mutex::default(),
            is_woken: AtomicBool::new(false),
            stop: AtomicBool::new(false),
        }
    }

    /// Makes the thread run a step, unless a wake-up is already pending.
    pub(crate) fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            panic!("the control thread can't be woken: {error}");
        }
    }

    /// Tells the control thread to stop.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
        self.wake();
    }

    /// Rearms the wake-up before a step, and returns whether the thread must stop.
    pub(super) fn listen(&self) -> bool {
        // A swap acquires the work of every thread that found a wake-up pending and sent none.
        self.is_woken.swap(false, Ordering::SeqCst);
        self.stop.load(Ordering::SeqCst)
    }

    /// Reports writes that are durable.
    pub(super) fn on_persisted(&self, tickets: Vec<Ticket>) {
        self.persisted.lock().unwrap_or_else(PoisonError::into_inner).extend(tickets);
        self.wake();
    }

    pub(super) fn take_persisted(&self) -> Vec<Ticket> {
        std::mem::take(&mut *self.persisted.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
