//! The CRDT metadata of one stripe.
//!
//! Most writes become stable without meeting a concurrent one, so they are first stored as raw
//! effects ([`DeferredWrites`]) and enter the dot store only when needed.

use trefoil_clock::{Dot, Lsn, VersionVector};

use super::DotMap;
use super::deferred::{DeferredWrites, WriteDetails};
use super::dot_store::DotStore;
use super::large_writes::{LargeWrite, LargeWrites, OwnedPut};
use crate::record::{Cause, Effect};

/// The causal context of a state transfer that has reached only some stripes so far.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct PartialSync {
    /// The records that the transferred state reflects.
    pub(crate) clock: VersionVector,
    /// The sender's stable frontier. It applies to other stripes only once the transfer is
    /// complete, because a counter run that ended here may have continued on the sender.
    pub(crate) stable: VersionVector,
}

impl PartialSync {
    pub(crate) fn join(&mut self, clock: &VersionVector, stable: &VersionVector) {
        self.clock.join(clock);
        self.stable.join(stable);
    }
}

/// The CRDT metadata of one stripe.
#[derive(Default)]
pub(crate) struct StripeMeta {
    pub(crate) known: DotStore,
    /// Neither this nor `large` contains a key that is in `known`.
    deferred: DeferredWrites,
    large: LargeWrites,
    /// Set while a state transfer has put this stripe ahead of the replica's version vector.
    pub(crate) ahead: Option<Box<PartialSync>>,
    /// The last merged record that may have written a key without changing its stored value.
    pub(crate) last_invisible_merge: Lsn,
}

impl StripeMeta {
    /// Defers an effect if its key has no dot map and there is room, and returns whether it did.
    pub(crate) fn defer(&mut self, dot: Dot, effect: &Effect<'_>, details: WriteDetails) -> bool {
        let Some((_, key)) = effect.key() else { return false };
        let may_wait = !self.deferred.is_full() && !self.is_known(key);
        if may_wait {
            self.deferred.push(dot, key, effect, details);
            if matches!(effect, Effect::Delete { cause: Cause::Command, .. }) {
                self.large.remove(key);
            }
        }
        may_wait
    }

    /// Defers a write that replaces its key with a large collection, unless the key has a dot map.
    /// Returns whether it did.
    pub(crate) fn defer_large(
        &mut self,
        key: &[u8],
        dot: Dot,
        term: Option<Dot>,
        put: &OwnedPut,
    ) -> bool {
        let may_wait = put.is_large() && !self.is_known(key);
        if may_wait {
            self.deferred.take(Some(key), |_, _, _, _| {});
            let details = WriteDetails { term, ..WriteDetails::default() };
            self.large.insert(key, LargeWrite { dot, details, put: put.clone() });
        }
        may_wait
    }

    /// The term of a key's deferred writes, which a local write may inherit.
    pub(crate) fn deferred_term(&self, key: &[u8]) -> Option<Dot> {
        self.large.get(key)?.details.term
    }

    fn is_known(&self, key: &[u8]) -> bool {
        !self.known.is_empty() && self.known.contains_key(key)
    }

    fn is_deferred(&self, key: &[u8]) -> bool {
        self.deferred.has(key) || self.large.get(key).is_some()
    }

    /// Whether a write with causal context `seen` can be deferred: none here is concurrent with it.
    pub(crate) fn can_defer(&self, key: &[u8], seen: &VersionVector) -> bool {
        self.ahead.is_none()
            && !self.deferred.is_full()
            && !self.is_known(key)
            && self.deferred.is_seen(key, seen)
            && self.large.get(key).is_none_or(|write| seen.covers(write.dot))
    }

    /// Drains the deferred writes of `key`, or of all keys if it is `None` or the buffer is full.
    /// `visit` applies each to its key's dot map.
    pub(crate) fn catch_up(
        &mut self,
        key: Option<&[u8]>,
        mut visit: impl FnMut(&mut DotMap, Dot, &Effect<'_>, WriteDetails),
    ) {
        debug_assert!(
            !key.is_some_and(|key| self.is_known(key) && self.is_deferred(key)),
            "a key has deferred writes or a dot map, but not both"
        );
        let mut apply = |of: &[u8], dot, effect: &Effect<'_>, details| {
            self.known.update(of, |dots| visit(dots, dot, effect, details));
        };
        self.large.take(key, &mut apply);
        let key = key.filter(|_| !self.deferred.is_full());
        self.deferred.take(key, |of, dot, effect, details| {
            self.large.take(Some(of), &mut apply);
            apply(of, dot, effect, details);
        });
    }

    /// Drops the deferred writes unread if a flush had `observed` them all. None is an increment or
    /// an expiry, so the flush would leave nothing of their dot maps.
    pub(crate) fn discard_deferred(&mut self, observed: &VersionVector) {
        if self.deferred.are_all_seen(observed) {
            self.deferred = DeferredWrites::default();
            self.large.remove_covered(observed);
        }
    }

    pub(super) fn compact(&mut self, stable: &VersionVector) {
        self.known.compact(stable);
        self.large.remove_covered(stable);
        // The writes after an unstable one stay as long as it does.
        if !self.large.keys().any(|key| self.deferred.has(key)) {
            self.deferred.compact(stable);
        }
    }

    /// This stripe's version vector, given the replica's.
    pub(crate) fn clock(&self, held: &VersionVector) -> VersionVector {
        let mut clock = held.clone();
        self.ahead.iter().for_each(|ahead| clock.join(&ahead.clock));
        clock
    }

    /// This stripe's stable frontier, given the replica's.
    pub(crate) fn stable(&self, known: &VersionVector) -> VersionVector {
        let mut stable = known.clone();
        self.ahead.iter().for_each(|ahead| stable.join(&ahead.stable));
        stable
    }

    /// Prefetches the memory that the next deferred write will touch.
    #[inline]
    pub(super) fn prefetch_deferred(&self) {
        self.deferred.prefetch();
    }

    /// Estimated heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.known.memory() + self.deferred.memory() + self.large.memory()
    }

    /// The part of [`StripeMeta::memory`] that is deferred writes.
    pub(crate) fn deferred_memory(&self) -> usize {
        self.deferred.memory()
    }

    /// The number of dot maps plus the number of deferred writes.
    pub(crate) fn len(&self) -> usize {
        self.known.len() + self.deferred.len() + self.large.len()
    }
}
