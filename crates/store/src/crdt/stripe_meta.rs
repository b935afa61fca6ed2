//! The CRDT metadata of one stripe.
//!
//! Most writes become stable without meeting a concurrent one, so they are first stored as raw
//! effects ([`DeferredWrites`]) and enter the dot store only when needed.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Lsn, VersionVector};

use super::deferred::{
    Counter, Counters, DeferredWrites, Folded, NewWrite, Register, WriteDetails,
};
use super::dot_store::DotStore;
use super::effects::Detail;
use super::folding::{Base, Fold};
use super::large_writes::{LargeWrite, LargeWrites, OwnedPut};
use super::names::{PlaceName, is_whole, names_in};
use super::{Amount, CounterRun, Place, runs};
use crate::Kind;
use crate::record::{Cause, Effect, Scope};

/// The approximate memory of an entry of [`StripeMeta::bases`].
const BASE_BYTES: usize = 192;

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
///
/// A key's metadata is either a dot map alone, or else consists of a base, a large write, deferred
/// writes and counters, all of which are optional and apply in that order.
#[derive(Default)]
pub(crate) struct StripeMeta {
    deferred: DeferredWrites,
    counters: Counters,
    large: LargeWrites,
    /// Read a key's map only after [`StripeMeta::fold`], unless it is for its siblings.
    pub(crate) known: DotStore,
    /// The keys whose dot maps, if they still have any, are bases.
    bases: BTreeMap<Box<[u8]>, Base>,
    /// Dot maps may become bases. An attempt that is in vain ends this until the next compaction.
    may_resume: bool,
    /// Set while a state transfer has put this stripe ahead of the replica's version vector.
    pub(crate) ahead: Option<Box<PartialSync>>,
    /// The last merged record that may have written a key without changing its stored value.
    pub(crate) last_invisible_merge: Lsn,
}

/// An increment of a key whose writes are deferred.
#[derive(Clone, Copy)]
pub(crate) struct Increment<'i> {
    pub(crate) key: &'i [u8],
    pub(crate) place: &'i Place,
    pub(crate) details: WriteDetails,
}

/// Deferring writes.
impl StripeMeta {
    /// Whether writes to `key` can be deferred. Its dot map becomes a base if that is possible.
    #[inline]
    pub(super) fn is_deferring(&mut self, key: &[u8]) -> bool {
        self.is_deferred(key) || self.may_resume && self.resume(key)
    }

    #[cold]
    fn resume(&mut self, key: &[u8]) -> bool {
        let base = self.known.update(key, |dots| dots.become_base(key, &mut self.counters));
        self.may_resume = base.is_some();
        self.bases.extend(base.map(|base| (key.into(), base)));
        self.may_resume
    }

    /// Whether an effect on a key that [is deferring](Self::is_deferring) suits the key's counters.
    /// Also returns whether it has any.
    #[inline]
    pub(super) fn admits(&self, key: &[u8], effect: &Effect<'_>) -> (bool, bool) {
        if self.counters.is_empty() {
            return (true, false);
        }
        let kind = match *effect {
            Effect::Edit { edits, .. } => Some(edits.kind()),
            Effect::PutCollection { content, .. } => Some(content.kind()),
            Effect::Delete { .. } | Effect::SetDeadline { .. } => None,
            _ => Some(Kind::String),
        };
        let (is_suitable, has_any) = self.counters.admits(key, kind);
        (is_suitable && !(has_any && matches!(effect, Effect::RaiseRegisters { .. })), has_any)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.deferred.is_full()
    }

    /// Resets the counters that an effect overwrites, before it is [pushed](Self::push). Returns
    /// the details that other replicas need.
    pub(crate) fn reset_counters(
        &mut self,
        key: &[u8],
        effect: &Effect<'_>,
        details: WriteDetails,
    ) -> Vec<Detail> {
        let (write, mut reset) = (self.deferred.end(), Vec::new());
        if is_whole(effect) && !details.is_narrow {
            let detail = |it: &Counter| (it.place(), Scope::Key, it.runs.clone());
            self.counters.reset(key, None, write, |counter| reset.push(detail(counter)));
            reset.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        } else if !details.is_increment {
            let detail = |it: &Counter| (it.place(), Scope::Place, it.runs.clone());
            names_in(effect, |place, _| {
                if let Some((_, name)) = place.parts() {
                    self.counters.reset(key, Some(name), write, |it| reset.push(detail(it)));
                }
            });
        }
        reset
    }

    /// The counter of a place, or an error if the place cannot have one.
    pub(crate) fn counter(&self, key: &[u8], place: &Place) -> Result<Option<&Counter>, ()> {
        let (_, name) = PlaceName::of(place).parts().ok_or(())?;
        if self.counters.is_empty() { Ok(None) } else { self.counters.get(key, name) }
    }

    /// Changes the runs of a place that can have a [counter](Self::counter), before its write is
    /// [pushed](Self::push). `stored` returns the value before the increment.
    pub(crate) fn increment<V: AsRef<[u8]>>(
        &mut self,
        Increment { key, place, details }: Increment<'_>,
        stored: impl FnOnce() -> Option<V>,
        change: impl FnOnce(&mut Vec<CounterRun>),
    ) -> &Counter {
        let parts = PlaceName::of(place).parts().expect("the place can have a counter");
        self.counters.update(key, parts, stored, |counter| {
            if let Some(earlier) = counter.write.replace(self.deferred.end()) {
                self.deferred.supersede_increment(earlier, details);
            }
            change(&mut counter.runs);
        })
    }

    /// Defers a write that the stripe admits.
    #[inline]
    pub(crate) fn push(&mut self, write: &NewWrite<'_>) {
        self.deferred.push(write);
        if matches!(write.effect, Effect::Delete { cause: Cause::Command, .. }) {
            self.large.remove(write.key);
        }
    }

    /// Defers a write that replaces its key with a large collection, unless the key has a dot map
    /// or counters. Returns whether it did.
    pub(crate) fn defer_large(
        &mut self,
        key: &[u8],
        dot: Dot,
        term: Option<Dot>,
        put: &OwnedPut,
    ) -> bool {
        let may_wait = put.is_large()
            && !self.known.contains_key(key)
            && !self.bases.contains_key(key)
            && self.counters.of(key).next().is_none();
        if may_wait {
            self.deferred.discard(key);
            let details = WriteDetails { term, ..WriteDetails::default() };
            self.large.insert(key, LargeWrite { dot, details, put: put.clone() });
        }
        may_wait
    }
}

/// Answers about a key that [is deferring](Self::is_deferring), which equal those of its dot map.
/// `None` means that only the dot map has the answer.
impl StripeMeta {
    /// Whether a write with causal context `seen` is concurrent with no write to `key`.
    #[inline]
    pub(crate) fn is_seen(&mut self, key: &[u8], seen: &VersionVector) -> bool {
        self.deferred.is_seen(key, seen)
            && self.large.get(key).is_none_or(|write| seen.covers(write.dot))
            && self.bases.get(key).is_none_or(|base| seen.includes(&base.dots))
    }

    /// The term of a key's large write, which a write of the whole key inherits.
    pub(crate) fn large_term(&self, key: &[u8]) -> Option<Dot> {
        self.large.get(key)?.details.term
    }

    /// The greater of `own` and [`super::DotMap::replaced_term`].
    #[inline]
    pub(crate) fn term_for(
        &mut self,
        key: &[u8],
        effect: &Effect<'_>,
        own: Option<Dot>,
    ) -> Option<Option<Dot>> {
        match self.may_inherit_term(own) {
            true => self.inherited_term(key, effect, own),
            false => Some(own),
        }
    }

    /// Whether some write may have a newer term than `own`.
    #[inline]
    pub(crate) fn may_inherit_term(&self, own: Option<Dot>) -> bool {
        self.bases.len() + self.large.len() > 0 || own < self.deferred.newest_term()
    }

    fn inherited_term(
        &mut self,
        key: &[u8],
        effect: &Effect<'_>,
        own: Option<Dot>,
    ) -> Option<Option<Dot>> {
        let base = self.bases.get(key).and_then(|base| base.term);
        if own < self.large_term(key) {
            return None;
        } else if own >= self.deferred.newest_term().max(base) {
            return Some(own);
        }
        let (newest, is_certain) = self.deferred.term_of(key).unzip();
        if own >= newest.max(base) {
            return Some(own);
        }
        if is_whole(effect) {
            return (is_certain == Some(true) && newest >= base).then_some(newest);
        }
        let mut term = Some(own);
        names_in(effect, |place, _| {
            let replaced = self.register(key, place).map(|it| it.and_then(|(_, term)| term));
            term = term.zip(replaced).map(|(term, replaced)| term.max(replaced));
        });
        term
    }

    /// The dot and the term of the write in the register of a place, if there is one.
    fn register(&mut self, key: &[u8], place: PlaceName<'_>) -> Option<Option<(Dot, Option<Dot>)>> {
        match self.deferred.register(key, place) {
            _ if place == PlaceName::Registers => None,
            Register::Value { dot, term, .. } => Some(Some((dot, term))),
            Register::Empty => Some(None),
            Register::Unchanged if self.large.get(key).is_some() => None,
            Register::Unchanged => {
                let base = self.known.get(key);
                Some(base.and_then(|it| it.register(place).map(|write| (write.dot, write.term))))
            }
        }
    }

    /// [`super::DotMap::root`].
    pub(crate) fn root(&mut self, key: &[u8], place: &Place) -> Option<Option<Dot>> {
        if self.counter(key, place).ok()?.is_some_and(Counter::counts) {
            return Some(None);
        }
        match self.deferred.register(key, PlaceName::of(place)) {
            Register::Value { root, .. } => Some(Some(root)),
            Register::Empty => Some(None),
            Register::Unchanged if self.large.get(key).is_some() => None,
            Register::Unchanged => {
                Some(self.known.get(key).map_or(Some(Dot::STABLE), |base| base.root(place)))
            }
        }
    }

    /// [`super::DotMap::has_deadline_write`].
    pub(crate) fn has_deadline_write(&mut self, key: &[u8]) -> Option<bool> {
        match self.deferred.register(key, PlaceName::Deadline) {
            Register::Value { is_fence, .. } => Some(!is_fence),
            Register::Empty => Some(false),
            Register::Unchanged if self.large.get(key).is_some() => None,
            Register::Unchanged => {
                Some(self.known.get(key).is_some_and(|base| base.has_deadline_write()))
            }
        }
    }

    /// [`super::DotMap::can_add`].
    pub(crate) fn can_add(
        &mut self,
        key: &[u8],
        place: &Place,
        dot: Dot,
        by: Amount,
    ) -> Option<bool> {
        let counter = self.counter(key, place).ok()?;
        if counter.is_some_and(|counter| !runs::can_add(&counter.runs, dot, by)) {
            return Some(false);
        }
        let may_have_written = self.deferred.dots().covers(dot)
            || self.large.get(key).is_some_and(|write| write.dot == dot)
            || self.bases.get(key).is_some_and(|base| base.dots.covers(dot));
        Some(
            !may_have_written
                || self.register(key, PlaceName::of(place))?.is_none_or(|(last, _)| last != dot),
        )
    }

    /// [`super::DotMap::newest`].
    pub(crate) fn newest(&mut self, key: &[u8], place: &Place) -> Option<Option<Dot>> {
        let written = self.register(key, PlaceName::of(place))?.map(|(dot, _)| dot);
        let runs = self.counter(key, place).ok()?.into_iter().flat_map(|it| &it.runs);
        Some(runs.filter(|run| run.counts()).map(CounterRun::last_dot).chain(written).max())
    }

    /// Whether the key has no dot map that is not a base.
    #[inline]
    pub(crate) fn is_deferred(&self, key: &[u8]) -> bool {
        self.known.is_empty() || !self.known.contains_key(key) || self.bases.contains_key(key)
    }
}

/// Turning deferred writes into dot maps, and dropping them.
impl StripeMeta {
    /// Gives `key`, or all keys if it is `None`, a dot map with all their metadata.
    pub(crate) fn fold(&mut self, key: Option<&[u8]>, apply: &impl Fold) {
        if self.deferred.len() + self.large.len() + self.counters.len() + self.bases.len() == 0 {
            return;
        }
        if let Some(key) = key {
            return self.fold_key(key, apply);
        }
        while let Some(key) = self.deferred.oldest_key() {
            self.fold_key(&key, apply);
        }
        let others = self.large.keys().chain(self.bases.keys().map(|key| &**key)).map(Box::from);
        for key in others.chain(self.counters.keys()).collect::<Vec<Box<[u8]>>>() {
            self.fold_key(&key, apply);
        }
    }

    fn fold_key(&mut self, key: &[u8], apply: &impl Fold) {
        let (base, large) = (self.bases.remove(key), self.large.remove(key));
        self.may_resume &= base.is_none();
        let counters = self.counters.take(key);
        let has_writes = self.deferred.len() > 0 && self.deferred.last_dot(key).is_some();
        if !has_writes && large.is_none() && counters.is_empty() {
            return;
        }
        debug_assert!(
            base.is_some() || !self.known.contains_key(key),
            "writes are deferred on top of no dot map but a base"
        );
        let mut base = base.unwrap_or_default();
        self.known.update(key, |dots| {
            let (mut timed_at, mut is_cleared) = (None, false);
            let mut fold = |write: Folded<'_>| {
                base.fold(dots, &write, apply);
                if is_whole(write.effect) && !write.details.is_narrow {
                    timed_at = None;
                    is_cleared = true;
                }
                timed_at = write.details.deadline_ms.map(|_| write.dot.stamp).or(timed_at);
            };
            large.iter().for_each(|large| large.fold(key, &mut fold));
            self.deferred.take(key, fold);
            let has_counters = !counters.is_empty();
            for counter in counters {
                timed_at.into_iter().for_each(|at| dots.mark_increments_timed(&counter, at));
                dots.absorb(counter);
            }
            if has_counters && (is_cleared || base.is_kept) {
                // The runs may be all that is left of the key's previous type.
                dots.keep_until(&base.dots);
            }
        });
    }

    /// Moves the oldest deferred writes, of about this `weight`, into the bases of their keys.
    pub(crate) fn fold_oldest(&mut self, weight: usize, apply: &impl Fold) {
        let mut timed_at = BTreeMap::new();
        self.deferred.take_oldest(weight, |key, write| {
            if !self.bases.contains_key(key) {
                self.bases.insert(key.into(), Base::default());
            }
            let base = self.bases.get_mut(key).expect("it was just inserted");
            let large = self.large.remove(key);
            self.known.update(key, |dots| {
                large.iter().for_each(|it| it.fold(key, |write| base.fold(dots, &write, apply)));
                base.fold(dots, &write, apply);
            });
            if write.details.deadline_ms.is_some() && !self.counters.is_empty() {
                timed_at.insert(Box::<[u8]>::from(key), write.dot.stamp);
            }
        });
        for (key, stamp) in timed_at {
            let counters = self.counters.of(&key);
            self.known
                .update(&key, |dots| counters.for_each(|it| dots.mark_increments_timed(it, stamp)));
        }
    }

    /// Whether the deferred writes of `key` exceed a weight.
    pub(crate) fn has_backlog(&mut self, key: &[u8], weight: usize) -> bool {
        self.deferred.outweighs(weight, key)
    }

    /// The work of folding all deferred writes: their number plus their further cells.
    pub(crate) fn deferred_weight(&self) -> usize {
        self.deferred.weight()
    }

    /// Drops the deferred writes unread if a flush had `observed` them all, and would leave nothing
    /// of their dot maps.
    pub(crate) fn discard_deferred(&mut self, observed: &VersionVector) {
        if self.counters.is_empty()
            && self.bases.is_empty()
            && observed.includes(self.deferred.dots())
        {
            self.deferred.clear();
            self.large.remove_covered(observed);
        }
    }

    pub(super) fn compact(&mut self, stable: &VersionVector) {
        self.may_resume = self.ahead.is_none();
        // Stability takes several reports, so most visits find nothing to drop yet.
        if self.known.len() + self.large.len() + self.bases.len() + self.counters.len() == 0
            && self.deferred.oldest_dot().is_some_and(|dot| !stable.covers(dot))
        {
            return;
        }
        self.known.compact(stable);
        self.large.remove_covered(stable);
        self.bases.retain(|key, base| self.known.contains_key(key) || !stable.includes(&base.dots));
        // A key's writes stay for as long as anything that precedes them.
        let is_pinned = |key: &[u8]| self.bases.contains_key(key) || self.large.get(key).is_some();
        let has_pins = self.bases.len() + self.large.len() > 0;
        self.deferred.compact(stable, has_pins.then_some(is_pinned));
        let first = self.deferred.first();
        self.counters.compact(stable, |key, write| write >= Some(first) || is_pinned(key));
    }
}

impl StripeMeta {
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
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        self.known.memory()
            + self.large.memory()
            + self.bases.len() * BASE_BYTES
            + self.deferred_memory()
    }

    /// The part of [`StripeMeta::memory`] that is deferred writes.
    #[inline]
    pub(crate) fn deferred_memory(&self) -> usize {
        self.deferred.memory() + self.counters.memory()
    }

    /// The number of dot maps and deferred writes, or else of counters.
    pub(crate) fn len(&self) -> usize {
        (self.known.len() + self.deferred.len() + self.large.len()).max(self.counters.len())
    }

    /// Whether compaction has nothing to do.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0 && self.bases.is_empty() && self.ahead.is_none()
    }
}
