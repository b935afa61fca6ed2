//! Reports changed keys to an observer, so that caches outside the store can be invalidated.
//!
//! Commands, expiry, eviction, replay and merging all report here.
//!
//! Invariant: a change is reported while the key's stripe, or the exclusive gate, is held. A reader
//! that registers with the observer before it reads therefore sees the change or is notified of it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use crate::record::{Cause, Effect};

/// Receives changes. It is called under the store's locks and must not access the store.
pub trait Observer: Send + Sync {
    /// A key of any database changed or was deleted.
    fn on_key_changed(&self, key: &[u8], cause: Cause);

    /// A database was flushed, swapped or replaced.
    fn on_all_changed(&self);
}

/// Holds a keyspace's observer. While disabled, it costs one branch per effect.
#[derive(Default)]
pub struct ObserverSlot {
    is_enabled: AtomicBool,
    observer: OnceLock<Arc<dyn Observer>>,
}

impl ObserverSlot {
    /// Starts reporting. A keyspace keeps its first observer for life.
    pub fn enable(&self, observer: Arc<dyn Observer>) {
        self.observer.get_or_init(|| observer);
        self.is_enabled.store(true, Relaxed);
    }

    /// Stops reporting.
    pub fn disable(&self) {
        self.is_enabled.store(false, Relaxed);
    }

    fn enabled(&self) -> Option<&Arc<dyn Observer>> {
        self.observer.get().filter(|_| self.is_enabled.load(Relaxed))
    }

    #[inline(always)]
    pub(crate) fn on_effect(&self, effect: &Effect<'_>) {
        if self.is_enabled.load(Relaxed) {
            self.report(*effect);
        }
    }

    #[cold]
    fn report(&self, effect: Effect<'_>) {
        match (effect, effect.key()) {
            (Effect::Note(_), _) | (_, None) => {}
            (Effect::Delete { key, cause, .. }, _) => self.on_key_changed(key, cause),
            (_, Some((_, key))) => self.on_key_changed(key, Cause::Command),
        }
    }

    pub(crate) fn on_key_changed(&self, key: &[u8], cause: Cause) {
        if let Some(observer) = self.enabled() {
            observer.on_key_changed(key, cause);
        }
    }

    pub(crate) fn on_all_changed(&self) {
        if let Some(observer) = self.enabled() {
            observer.on_all_changed();
        }
    }
}
