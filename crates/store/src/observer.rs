//! Reports changed keys to an observer, so that caches outside the store can be invalidated.
//!
//! Commands, expiry, eviction, replay and merging all report here.
//!
//! Invariant: a change is reported while the key's stripe, or the exclusive gate, is held. A reader
//! that registers with the observer before it reads therefore sees the change or is notified of it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use crate::record::{Cause, Effect, Note};

thread_local! {
    /// The author of each key in the record that this thread replays or merges.
    static AUTHORS: RefCell<BTreeMap<Vec<u8>, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// The client that has made a change and wants no invalidation for it.
#[derive(Clone, Copy, Default)]
pub struct Author {
    /// Its id, or 0 if there is none.
    pub id: u64,
    /// The command has run on another node.
    pub is_remote: bool,
}

/// While it exists, the thread's changes belong to one record.
pub(crate) struct Attribution;

impl Attribution {
    #[cold]
    fn of(record: &[u8]) -> Option<Attribution> {
        let record = match Effect::decode(&mut &record[..]) {
            Ok(Effect::Note(Note::Merged { effects, .. })) => effects,
            _ => record,
        };
        let effects = |mut rest| std::iter::from_fn(move || Effect::decode(&mut rest).ok());
        effects(record)
            .find(|it| matches!(it, Effect::Note(Note::Events(it)) if it.author != 0))?;
        let (mut authors, mut author) = (BTreeMap::new(), 0);
        for effect in Vec::from_iter(effects(record)).iter().rev() {
            if let Effect::Note(Note::Events(names)) = effect {
                author = names.author;
            } else if let Some((_, key)) = effect.key()
                && let known = authors.entry(key.to_vec()).or_insert(author)
                && (*known != author
                    || matches!(effect, Effect::Delete { cause, .. } if *cause != Cause::Command))
            {
                *known = 0;
            }
        }
        AUTHORS.set(authors);
        Some(Attribution)
    }
}

impl Drop for Attribution {
    fn drop(&mut self) {
        AUTHORS.take();
    }
}

/// Receives changes. It is called under the store's locks and must not access the store.
pub trait Observer: Send + Sync {
    /// A key of any database changed or was deleted.
    fn on_key_changed(&self, key: &[u8], author: Author);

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

    /// Whether changes are being reported.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    fn enabled(&self) -> Option<&Arc<dyn Observer>> {
        self.observer.get().filter(|_| self.is_enabled.load(Relaxed))
    }

    /// Reports the thread's next changes with the authors that another node's record names.
    #[inline]
    pub(crate) fn attribute(&self, record: &[u8]) -> Option<Attribution> {
        if self.is_enabled.load(Relaxed) { Attribution::of(record) } else { None }
    }

    #[inline(always)]
    pub(crate) fn on_effect(&self, effect: &Effect<'_>, author: u64) {
        if self.is_enabled.load(Relaxed) {
            self.report(*effect, author);
        }
    }

    #[cold]
    fn report(&self, effect: Effect<'_>, author: u64) {
        match (effect, effect.key()) {
            (Effect::Note(_), _) | (_, None) => {}
            (Effect::Delete { key, cause, .. }, _) => self.on_key_changed(key, cause, author),
            (_, Some((_, key))) => self.on_key_changed(key, Cause::Command, author),
        }
    }

    pub(crate) fn on_key_changed(&self, key: &[u8], cause: Cause, author: u64) {
        if let Some(observer) = self.enabled() {
            let remote = || AUTHORS.with_borrow(|all| all.get(key).copied().unwrap_or(0));
            let author = match (cause, author) {
                (Cause::Command, 0) => Author { id: remote(), is_remote: true },
                (Cause::Command, id) => Author { id, is_remote: false },
                // A command can trigger expiry or eviction, but its client doesn't know that.
                _ => Author::default(),
            };
            observer.on_key_changed(key, author);
        }
    }

    pub(crate) fn on_all_changed(&self) {
        if let Some(observer) = self.enabled() {
            observer.on_all_changed();
        }
    }
}
