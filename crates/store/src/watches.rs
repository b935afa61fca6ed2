//! The missing keys that clients watch.
//!
//! WATCH compares a key's versions, but a key that is created and deleted again leaves none. Every
//! removal of an entry is therefore reported here, which costs reads and other writes nothing.
//!
//! Invariants: a watch is added, and a removal reported, under the lock of the key's stripe, so no
//! removal misses a watch. No other lock is taken under the lock of a list, so a watch can be
//! dropped anywhere.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use crate::entry::Entry;
use crate::key::{Key, KeyHash, STRIPES};
use crate::stripe::Held;

/// The watches of a keyspace, with one list for each stripe number. The first watch allocates them.
#[derive(Default)]
pub(crate) struct Watches(OnceLock<Box<[Arc<List>]>>);

#[derive(Default)]
struct List {
    /// Whether `watches` has any. It is written under their lock.
    is_used: AtomicBool,
    /// By the key's place, and a number that tells the watches of one place apart.
    watches: Mutex<BTreeMap<(u64, u64), MissingKey>>,
}

/// One client's watch of a key that was missing or expired.
pub(crate) struct MissingKey {
    pub(crate) table: u8,
    name: Box<[u8]>,
    hash: KeyHash,
    /// The version of the key's expired entry, whose removal is no change.
    pub(crate) expired: Option<u64>,
    has_existed: bool,
}

/// Keeps a watch in its list until it is dropped.
pub(crate) struct Registration {
    list: Arc<List>,
    id: (u64, u64),
}

impl Watches {
    /// Watches a missing key. The caller holds its stripe.
    pub(crate) fn add(&self, table: u8, key: &Key<'_>, expired: Option<u64>) -> Registration {
        let lists = self.0.get_or_init(|| (0..STRIPES).map(|_| Arc::default()).collect());
        let (list, place) = (Arc::clone(&lists[key.stripe()]), key.place());
        let mut watches = list.lock();
        let last = watches.range((place, 0)..=(place, u64::MAX)).next_back();
        let id = (place, last.map_or(0, |(id, _)| id.1 + 1));
        let (name, hash) = (key.bytes().into(), key.hash());
        watches.insert(id, MissingKey { table, name, hash, expired, has_existed: false });
        list.is_used.store(true, Relaxed);
        drop(watches);
        Registration { list, id }
    }

    #[inline]
    fn list(&self, stripe: usize) -> Option<&List> {
        Some(&*self.0.get()?[stripe]).filter(|list| list.is_used.load(Relaxed))
    }

    /// Whether a key with this stripe number is watched in any table.
    #[inline]
    pub(crate) fn has_any(&self, stripe: u16) -> bool {
        self.list(stripe.into()).is_some()
    }

    /// Reports that a key's entry, which has this version, is being removed.
    pub(crate) fn on_removal(&self, table: u8, key: &Key<'_>, version: u64) {
        let Some(list) = self.list(key.stripe()) else { return };
        for (_, watch) in list.lock().range_mut((key.place(), 0)..=(key.place(), u64::MAX)) {
            if watch.table == table && *watch.name == *key.bytes() {
                watch.note(Some(version));
            }
        }
    }

    /// Reports that any entries of a stripe are about to be removed.
    pub(crate) fn on_flush(&self, held: &Held<'_>) {
        self.for_each(held.number, |watch| {
            if watch.table == held.table {
                watch.note(watch.entry_in(held).map(Entry::version));
            }
        });
    }

    /// Visits the watches with this stripe number, in all tables. `visit` must take no lock.
    pub(crate) fn for_each(&self, stripe: u16, visit: impl FnMut(&mut MissingKey)) {
        if let Some(list) = self.list(stripe.into()) {
            list.lock().values_mut().for_each(visit);
        }
    }
}

impl List {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u64, u64), MissingKey>> {
        self.watches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MissingKey {
    /// The key's entry in a stripe, even if it has expired.
    pub(crate) fn entry_in(&self, held: &Held<'_>) -> Option<Entry> {
        let is_it = |pointer| *Entry::from_pointer(pointer).key() == *self.name;
        let found = held.state().index.find(self.hash.place(), self.hash.tag(), is_it)?;
        Some(Entry::from_pointer(found.entry))
    }

    /// Notes the version of the key's entry, if it has one.
    pub(crate) fn note(&mut self, version: Option<u64>) {
        self.has_existed |= version.is_some() && version != self.expired;
    }
}

impl Registration {
    /// Whether the key, which has `version` now, has existed since the watch began.
    pub(crate) fn has_existed(&self, version: Option<u64>) -> bool {
        let mut watches = self.list.lock();
        let watch = watches.get_mut(&self.id).expect("only its registration removes a watch");
        watch.note(version);
        watch.has_existed
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut watches = self.list.lock();
        watches.remove(&self.id);
        self.list.is_used.store(!watches.is_empty(), Relaxed);
    }
}
