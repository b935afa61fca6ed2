//! Keeps log segments for readers other than followers.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use trefoil_clock::Lsn;

/// Retains the records after a position until it is dropped.
pub struct LogPin(Arc<AtomicU64>);

impl LogPin {
    /// Releases the records up to `lsn`.
    pub fn advance(&self, lsn: Lsn) {
        self.0.store(lsn.0, Relaxed);
    }
}

#[derive(Default)]
pub(super) struct Pins(Mutex<Vec<Weak<AtomicU64>>>);

impl Pins {
    pub(super) fn add(&self, after: Lsn) -> LogPin {
        let position = Arc::new(AtomicU64::new(after.0));
        let mut pins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&position));
        LogPin(position)
    }

    pub(super) fn lowest(&self) -> Option<Lsn> {
        self.positions().into_iter().min()
    }

    pub(super) fn positions(&self) -> Vec<Lsn> {
        let pins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pins.iter().filter_map(Weak::upgrade).map(|pin| Lsn(pin.load(Relaxed))).collect()
    }
}
