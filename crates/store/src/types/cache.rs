//! Caches that a registered type derives from a value's elements.
//!
//! A cache lives in its value, so it goes with the key. It is never logged or copied, and may be
//! dropped at any time.

use std::any::Any;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use crate::sync::{Mutex, lock};

/// The caches of a keyspace.
pub struct Caches {
    bytes: Arc<AtomicU64>,
    /// The bytes that the data leaves of `maxmemory`.
    allowance: AtomicU64,
    /// Every slot that holds a cache, and some that no longer do. The next victim is first.
    slots: Mutex<VecDeque<Weak<Mutex<Slot>>>>,
}

impl Default for Caches {
    fn default() -> Caches {
        Caches { bytes: Arc::default(), allowance: u64::MAX.into(), slots: Mutex::default() }
    }
}

/// The place of one value's cache.
#[derive(Default)]
pub struct CacheSlot(Arc<Mutex<Slot>>);

#[derive(Default)]
struct Slot {
    cache: Option<(Box<dyn Any + Send>, Charge)>,
    used_ms: u64,
    is_listed: bool,
    /// It has been used again since it joined the end of the list.
    is_reused: bool,
}

/// Bytes that count towards a total until this is dropped.
struct Charge(u64, Arc<AtomicU64>);

impl Drop for Charge {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0, Relaxed);
    }
}

impl CacheSlot {
    /// Takes the cache out, if there is one of this type.
    #[must_use]
    pub fn take<T: Any>(&self) -> Option<Box<T>> {
        lock(&self.0).cache.take()?.0.downcast().ok()
    }

    /// Stores a cache of about `bytes`, which was last needed at `used_ms`.
    pub fn put(&self, caches: &Caches, cache: Box<dyn Any + Send>, bytes: usize, used_ms: u64) {
        caches.bytes.fetch_add(bytes as u64, Relaxed);
        let mut slot = lock(&self.0);
        slot.cache = Some((cache, Charge(bytes as u64, Arc::clone(&caches.bytes))));
        slot.used_ms = used_ms;
        let was_listed = std::mem::replace(&mut slot.is_listed, true);
        slot.is_reused = was_listed;
        drop(slot);
        if !was_listed {
            lock(&caches.slots).push_back(Arc::downgrade(&self.0));
        }
    }
}

impl fmt::Debug for CacheSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CacheSlot")
    }
}

impl Caches {
    /// Approximate bytes of all caches.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Sets the bytes that all caches together may take.
    pub fn set_allowance(&self, bytes: u64) {
        self.allowance.store(bytes, Relaxed);
    }

    /// Drops caches until `bytes` more fit the allowance, or none is left. Returns the bytes freed.
    pub fn make_room(&self, bytes: u64) -> u64 {
        self.shed((self.memory() + bytes).saturating_sub(self.allowance.load(Relaxed)))
    }

    /// Drops caches until `bytes` are freed, and returns the bytes freed. A cache that has been
    /// reused gets a second chance, as in the CLOCK algorithm.
    pub fn shed(&self, bytes: u64) -> u64 {
        let mut freed = 0;
        while freed < bytes
            && let Some((_cache, charge)) = self.take_victim()
        {
            freed += charge.0;
        }
        freed
    }

    fn take_victim(&self) -> Option<(Box<dyn Any + Send>, Charge)> {
        let mut slots = lock(&self.slots);
        for _ in 0..2 * slots.len() {
            let listed = slots.pop_front()?;
            let Some(slot) = listed.upgrade() else { continue };
            let mut slot = lock(&slot);
            slot.is_listed = std::mem::take(&mut slot.is_reused);
            if slot.is_listed {
                slots.push_back(listed);
            } else if slot.cache.is_some() {
                return slot.cache.take();
            }
        }
        None
    }

    /// Drops caches that were not needed within `idle_ms` of now, until `bytes_max` are freed.
    pub fn drop_idle(&self, now_ms: u64, idle_ms: u64, bytes_max: u64) {
        let (mut dropped, mut bytes) = (Vec::new(), 0);
        lock(&self.slots).retain(|slot| {
            let Some(slot) = slot.upgrade() else { return false };
            let mut slot = lock(&slot);
            if bytes < bytes_max && slot.used_ms.abs_diff(now_ms) >= idle_ms {
                bytes += slot.cache.as_ref().map_or(0, |(_, charge)| charge.0);
                dropped.push(slot.cache.take());
                slot.is_listed = false;
            }
            slot.is_listed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_cache_outlasts_newer_ones() {
        let (caches, slots) = (Caches::default(), [(); 3].map(|()| CacheSlot::default()));
        for at in [0, 1, 0, 2] {
            slots[at].put(&caches, Box::new(7u8), 100, 0);
        }
        caches.set_allowance(350);
        assert_eq!([caches.make_room(50), caches.make_room(200)], [0, 200]);
        assert_eq!(slots.map(|slot| slot.take::<u8>().is_some()), [true, false, false]);
    }

    #[test]
    fn a_cache_counts_until_it_is_taken_idle_or_deleted() {
        let (caches, slots) = (Caches::default(), [(); 4].map(|()| CacheSlot::default()));
        for (slot, used_ms) in slots.iter().zip([0, 0, 0, 90]) {
            slot.put(&caches, Box::new(7u8), 100, used_ms);
        }
        let [taken, deleted, idle, busy] = slots;
        assert_eq!(taken.take(), Some(Box::new(7u8)));
        drop(deleted);
        assert_eq!(caches.memory(), 200);
        caches.drop_idle(100, 50, u64::MAX);
        assert_eq!((caches.memory(), idle.take::<u8>()), (100, None));
        idle.put(&caches, Box::new(8u8), 100, 100);
        caches.drop_idle(200, 50, 1);
        assert_eq!((caches.memory(), busy.take::<u8>()), (100, None));
        caches.drop_idle(200, 50, 1);
        assert_eq!(caches.memory(), 0);
    }
}
