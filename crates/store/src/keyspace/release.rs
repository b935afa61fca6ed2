//! Frees entries and subtracts them from the keyspace's counters. Nothing here is logged.

use std::sync::Arc;

use super::Keyspace;
use crate::collection::{FlushedKeys, LazyFreeQueue};
use crate::entry::{Entry, Payload};
use crate::index::{Index, free_retired};
use crate::key::STRIPES;
use crate::record::codec::TABLES;
use crate::stripe::Held;
use crate::tally::{Footprint, Tally};

/// The bytes that `maxmemory` charges for a key in the index: one bucket slot at the typical fill
/// factor. A key with a deadline is charged twice.
pub const INDEX_BYTES: i64 = 12;

/// Frees an entry; a large collection goes to the lazy-free queue.
///
/// # Safety
/// See [`Entry::free`].
#[inline]
pub(crate) unsafe fn free(keyspace: &Keyspace, entry: Entry) {
    // SAFETY: the caller gives the same guarantee.
    unsafe { free_with(&keyspace.lazy_free, entry) };
}

/// # Safety
/// See [`Entry::free`].
#[inline]
unsafe fn free_with(queue: &LazyFreeQueue, entry: Entry) {
    if let Payload::Large(large) = entry.payload()
        && large.memory() >= LazyFreeQueue::MEMORY_MIN
    {
        queue.push(Arc::clone(large));
    }
    // SAFETY: the caller gives the same guarantee.
    unsafe { entry.free() };
}

/// An entry's contribution to the counters.
#[inline(always)]
pub(crate) fn footprint(entry: Entry) -> Footprint {
    let (deadlines, timed) = (entry.deadline().is_some().into(), entry.is_timed().into());
    Footprint {
        keys: 1,
        deadlines,
        timed,
        bytes: entry.memory() as i64 + INDEX_BYTES * (1 + timed),
    }
}

/// Empties a stripe and frees its entries.
pub(crate) fn drop_all(held: &mut Held<'_>, keyspace: &Keyspace, tally: &Tally) {
    keyspace.watches.on_flush(held);
    held.state().index.for_each(|pointer| {
        let entry = Entry::from_pointer(pointer);
        held.count(tally, footprint(entry).negated());
        // SAFETY: both indexes are cleared below, before the lock is released.
        unsafe { free(keyspace, entry) };
    });
    held.state_mut().index.clear();
    held.state_mut().deadlines.clear();
}

/// Empties a stripe in constant time, and queues its entries for lazy freeing.
pub(crate) fn detach_all(mut held: Held<'_>, keyspace: &Keyspace, tally: &Tally) {
    let total = held.footprint();
    if total.keys == 0 {
        return;
    }
    keyspace.watches.on_flush(&held);
    held.count(tally, total.negated());
    let state = held.state_mut();
    let detached = DetachedStripe {
        index: std::mem::take(&mut state.index),
        _deadlines: std::mem::take(&mut state.deadlines),
        next_place: Some(0),
    };
    // Unlocking redirects the prefetch hint, which must happen before the index is freed.
    drop(held);
    keyspace.lazy_free.push_flushed(Box::new(detached), total.keys as u64);
}

/// The indexes of a flushed stripe. It owns the entries from `next_place` on; earlier ones are
/// freed.
struct DetachedStripe {
    index: Index,
    _deadlines: Index,
    next_place: Option<u64>,
}

impl DetachedStripe {
    /// Passes on the ownership of one segment's entries. Returns their number, or `None` at the
    /// end.
    fn take_segment(&mut self, mut take: impl FnMut(Entry)) -> Option<u64> {
        let mut keys = 0;
        let place_of = |_| unreachable!("the walk starts at the beginning of each segment");
        self.next_place = self.index.visit_segment(self.next_place?, place_of, |pointer| {
            keys += 1;
            take(Entry::from_pointer(pointer));
        });
        Some(keys)
    }
}

impl FlushedKeys for DetachedStripe {
    fn free_some(&mut self, queue: &LazyFreeQueue) -> Option<u64> {
        free_retired();
        // SAFETY: nothing else refers to the entry, and the walk passes it once.
        self.take_segment(|entry| unsafe { free_with(queue, entry) })
    }
}

impl Drop for DetachedStripe {
    fn drop(&mut self) {
        // SAFETY: as in `free_some`.
        while self.take_segment(|entry| unsafe { entry.free() }).is_some() {}
    }
}

/// Empties every stripe and resets its last delete version. No other thread may use the keyspace.
pub(super) fn drop_entries(keyspace: &Keyspace) {
    for table in (0..TABLES).filter(|&table| keyspace.has_table(table)) {
        for stripe in 0..STRIPES as u16 {
            let mut held = keyspace.hold(table, stripe);
            drop_all(&mut held, keyspace, keyspace.tally(0));
            held.state_mut().last_delete = 0;
        }
    }
}
