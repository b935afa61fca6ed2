//! Frees entries and takes them out of the keyspace's counters. Nothing here is logged.

use std::sync::Arc;

use super::Keyspace;
use crate::collection::LazyFreeQueue;
use crate::entry::{Entry, Payload};
use crate::key::STRIPES;
use crate::record::codec::TABLES;
use crate::stripe::StripeState;
use crate::tally::Tally;

/// Bytes that a key costs in the index, counted for `maxmemory`: a slot of a bucket at its usual
/// fill. A key with a deadline costs it twice.
pub const INDEX_BYTES: i64 = 12;

/// Frees an entry; a large collection goes to the lazy-free queue.
///
/// # Safety
/// As of [`Entry::free`].
#[inline]
pub(crate) unsafe fn free(keyspace: &Keyspace, entry: Entry) {
    if let Payload::Large(large) = entry.payload()
        && large.memory() >= LazyFreeQueue::MEMORY_MIN
    {
        keyspace.defer_free(Arc::clone(large));
    }
    // SAFETY: the caller's promise is the one that is asked for.
    unsafe { entry.free() };
}

/// Takes an entry that is about to be freed out of the counters.
pub(crate) fn uncount(tally: &Tally, table: u8, entry: Entry) {
    let timed = i64::from(entry.is_timed());
    tally.keys(table).add(-1);
    tally.deadlines(table).add(-i64::from(entry.deadline().is_some()));
    tally.timed(table).add(-timed);
    tally.bytes.add(-(entry.memory() as i64) - INDEX_BYTES * (1 + timed));
}

/// Empties a stripe.
pub(crate) fn drop_all(state: &mut StripeState, keyspace: &Keyspace, worker: usize, table: u8) {
    let tally = keyspace.tally(worker);
    state.index.for_each(|pointer| {
        let entry = Entry::from_pointer(pointer);
        uncount(tally, table, entry);
        // SAFETY: both indexes are cleared below, before the lock is released.
        unsafe { free(keyspace, entry) };
    });
    state.index.clear();
    state.deadlines.clear();
}

/// Empties every stripe of a keyspace that nobody else uses, as if nothing had ever been there.
pub(super) fn drop_entries(keyspace: &Keyspace) {
    for table in (0..TABLES).filter(|&table| keyspace.has_table(table)) {
        for stripe in 0..STRIPES as u16 {
            let mut held = keyspace.hold(table, stripe);
            drop_all(held.state_mut(), keyspace, 0, table);
            held.state_mut().last_delete = 0;
        }
    }
}
