//! Memory accounting for CRDT metadata.
//!
//! All access to a stripe's metadata goes through [`StripeMetaGuard`], which adds the change in
//! size to the keyspace's totals when it is dropped. No caller has to remember to count.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::StripeMeta;
use crate::record::{Cause, Effect};
use crate::sync::{Mutex, MutexGuard, lock};

/// Longer edits are not deferred, because decoding them later would parse their values under a
/// stripe lock.
const DEFERRED_EDIT_BYTES_MAX: usize = 16 << 10;
/// The limit for the types whose values need no parsing. An edit takes two bytes at least, so a
/// write can still count the cells that it reserves memory for.
const DEFERRED_PLAIN_EDIT_BYTES_MAX: usize = 128 << 10;

/// Totals over all stripes, in bytes.
pub(crate) struct Usage {
    total: AtomicUsize,
    /// The part of `total` that is deferred writes: raw effects that no dot store has absorbed yet.
    deferred: AtomicUsize,
    /// No write is deferred while `deferred` is at or above this.
    deferred_max: AtomicUsize,
}

impl Default for Usage {
    fn default() -> Usage {
        Usage { total: 0.into(), deferred: 0.into(), deferred_max: usize::MAX.into() }
    }
}

impl Usage {
    pub(crate) fn total(&self) -> usize {
        self.total.load(Relaxed)
    }

    pub(crate) fn limit_deferred(&self, bytes: usize) {
        self.deferred_max.store(bytes, Relaxed);
    }

    /// The limit for earlier values of strings, which follows the one for deferred writes.
    pub(crate) fn history_max(&self) -> usize {
        self.deferred_max.load(Relaxed) / 2
    }

    pub(crate) fn has_excess_deferred(&self) -> bool {
        self.deferred.load(Relaxed) > self.deferred_max.load(Relaxed)
    }

    fn may_defer(&self) -> bool {
        self.deferred.load(Relaxed) < self.deferred_max.load(Relaxed)
    }

    #[inline]
    pub(super) fn lock<'k>(&'k self, keys: &'k Mutex<StripeMeta>) -> StripeMetaGuard<'k> {
        let keys = lock(keys);
        let (total_before, deferred_before) = (keys.memory(), keys.deferred_memory());
        StripeMetaGuard { keys, usage: self, total_before, deferred_before }
    }
}

/// The locked metadata of a stripe.
pub(crate) struct StripeMetaGuard<'k> {
    keys: MutexGuard<'k, StripeMeta>,
    usage: &'k Usage,
    total_before: usize,
    deferred_before: usize,
}

impl StripeMetaGuard<'_> {
    /// Whether writes to `key` can be deferred, within the memory limit for them.
    #[inline]
    pub(crate) fn is_deferring(&mut self, key: &[u8]) -> bool {
        self.usage.may_defer() && self.keys.is_deferring(key)
    }

    /// Returns `None` if an effect cannot be deferred, and otherwise whether its key has counters.
    #[inline]
    pub(crate) fn admit(&mut self, key: &[u8], effect: &Effect<'_>) -> Option<bool> {
        let is_suitable = match *effect {
            Effect::Edit { edits, .. } if edits.kind().registered().is_none() => {
                edits.bytes().len() <= DEFERRED_PLAIN_EDIT_BYTES_MAX
            }
            Effect::Edit { edits, .. } => edits.bytes().len() <= DEFERRED_EDIT_BYTES_MAX,
            Effect::PutCollection { content, .. } => {
                content.elements().len() <= DEFERRED_EDIT_BYTES_MAX
            }
            // The key's deadline stays in its dot map, for concurrent writes.
            Effect::Delete { cause, .. } => cause != Cause::Expired,
            _ => true,
        };
        if !is_suitable || !self.is_deferring(key) {
            return None;
        }
        let (is_admitted, has_counters) = self.keys.admits(key, effect);
        is_admitted.then_some(has_counters)
    }
}

impl Deref for StripeMetaGuard<'_> {
    type Target = StripeMeta;

    fn deref(&self) -> &StripeMeta {
        &self.keys
    }
}

impl DerefMut for StripeMetaGuard<'_> {
    fn deref_mut(&mut self) -> &mut StripeMeta {
        &mut self.keys
    }
}

impl Drop for StripeMetaGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        // Deferred writes count by capacity, so most of them leave the shared totals untouched.
        let adjust = |total: &AtomicUsize, change: usize| {
            if change != 0 {
                total.fetch_add(change, Relaxed);
            }
        };
        adjust(&self.usage.total, self.memory().wrapping_sub(self.total_before));
        adjust(&self.usage.deferred, self.deferred_memory().wrapping_sub(self.deferred_before));
    }
}
