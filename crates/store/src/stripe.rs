//! A stripe: 16 slots of one table under one lock.

pub(crate) mod capture;

use std::ptr::NonNull;
use std::sync::Weak;

use crate::entry::Entry;
use crate::index::{Hint, Index};
use crate::key::{Key, KeyHasher};
use crate::sync::{Mutex, MutexGuard, lock, try_lock};
use crate::tally::{Footprint, StripeCounts, Tally};

/// One of a table's stripes. Reads and overwrites touch only its first cache line.
#[repr(C, align(128))]
#[derive(Default)]
pub(crate) struct Stripe {
    /// For prefetching without the lock.
    pub(crate) hint: Hint,
    state: Mutex<StripeState>,
    pub(crate) counts: StripeCounts,
}

// A lock takes 8 bytes on Linux. It takes 16 on macOS, whose ARM64 cache lines have 128 bytes.
#[cfg(not(shuttle))]
const _: () = assert!(std::mem::offset_of!(Stripe, counts) == 56 + size_of::<Mutex<()>>());

/// The part of a stripe that its lock protects.
#[derive(Default)]
pub(crate) struct StripeState {
    /// All entries.
    pub(crate) index: Index,
    /// The entries that have a key or field deadline, at the same places as in `index`.
    pub(crate) deadlines: Index,
    /// The version of the last delete. A read of a missing key depends on this version.
    pub(crate) last_delete: u64,
    /// Set while the stripe is being hashed for a comparison.
    pub(crate) capture: Option<Weak<Mutex<capture::Capture>>>,
}

impl StripeState {
    /// Lets a running comparison hash an entry before it can change.
    #[cold]
    pub(crate) fn preserve(&mut self, key: &Key<'_>, entry: Entry) {
        match self.capture.as_ref().and_then(Weak::upgrade) {
            Some(capture) => lock(&capture).preserve(key, entry),
            None => self.capture = None,
        }
    }
}

// SAFETY: entries are plain memory owned by the index they are in; no thread-local state.
unsafe impl Send for StripeState {}

/// A locked stripe. Publishes the index's hint when it is released.
pub(crate) struct Held<'a> {
    pub(crate) table: u8,
    pub(crate) number: u16,
    stripe: &'a Stripe,
    guard: MutexGuard<'a, StripeState>,
}

impl Stripe {
    #[inline]
    pub(crate) fn hold(&self, table: u8, number: u16) -> Held<'_> {
        Held { table, number, stripe: self, guard: lock(&self.state) }
    }

    pub(crate) fn try_hold(&self, table: u8, number: u16) -> Option<Held<'_>> {
        let guard = try_lock(&self.state)?;
        Some(Held { table, number, stripe: self, guard })
    }
}

impl Held<'_> {
    /// Counts a change of this stripe's entries.
    #[inline(always)]
    pub(crate) fn count(&self, tally: &Tally, change: Footprint) {
        self.stripe.counts.add(tally, self.table, change);
    }

    /// The sum of all counted changes.
    pub(crate) fn footprint(&self) -> Footprint {
        self.stripe.counts.total()
    }

    #[inline(always)]
    pub(crate) fn state(&self) -> &StripeState {
        &self.guard
    }

    #[inline(always)]
    pub(crate) fn state_mut(&mut self) -> &mut StripeState {
        &mut self.guard
    }
}

impl Drop for Held<'_> {
    #[inline]
    fn drop(&mut self) {
        let state = &mut *self.guard;
        state.index.publish(&self.stripe.hint);
        state.deadlines.release();
    }
}

/// The place of an entry that is already in an index, computed from its key.
#[inline]
pub(crate) fn place_of(hasher: &KeyHasher) -> impl Fn(NonNull<u8>) -> u64 + '_ {
    |pointer| hasher.key(Entry::from_pointer(pointer).key()).place()
}
