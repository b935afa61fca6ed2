//! Defers the CRDT metadata of a write, and folds deferred writes into dot maps when one is needed.
//!
//! Invariant: a deferred write logs the same notes as one that goes into a dot map at once, and
//! folding it gives a map that merges the same way. The random histories in `tests` compare their
//! results.

use trefoil_clock::{Dot, VersionVector};

use super::local::{field_deadline, note_write};
use super::order::Ordering;
use super::{Addition, Reach};
use crate::crdt::effects::KeyWrite;
use crate::crdt::names::{names_in, writes_only};
use crate::crdt::{
    CrdtState, DotMap, Folded, Increment, NewWrite, Place, StripeMeta, StripeMetaGuard,
    WriteDetails, put_sums, runs,
};
use crate::record::codec::{Scope, Table};
use crate::record::{Effect, Note};
use crate::txn::Txn;

/// About this many deferred writes and cells are folded at a time, where the work can be spread.
pub(super) const SLICE_WRITES: usize = if cfg!(test) { 4 } else { 2 << 10 };

/// Gives one key, or all keys, a dot map with all their metadata.
pub(super) fn catch_up(crdt: &CrdtState, keys: &mut StripeMeta, key: Option<&[u8]>) {
    keys.fold(key, &|dots: &mut DotMap, write: &Folded<'_>, seen: &_| {
        note(crdt, dots, write, seen);
    });
}

/// Folds a slice of the oldest deferred writes.
#[cold]
pub(super) fn fold_slice(crdt: &CrdtState, keys: &mut StripeMeta) {
    let apply = |dots: &mut DotMap, write: &Folded<'_>, seen: &_| note(crdt, dots, write, seen);
    keys.fold_oldest(SLICE_WRITES, &apply);
}

/// Records an effect that was deferred, or could have been, in a key's dot map. `observed` covers
/// it and the key's other dots, and is needed only if it keeps a deadline.
pub(super) fn note(
    crdt: &CrdtState,
    dots: &mut DotMap,
    &Folded { dot, effect, details }: &Folded<'_>,
    observed: &VersionVector,
) {
    let WriteDetails { is_narrow, is_increment, deadline_ms, term, order } = details;
    let mut write = KeyWrite::of(effect);
    write.order = order;
    term.into_iter().for_each(|term| write.set_term(term));
    if is_increment {
        write.retain_deadline();
    }
    let reach = Reach { is_narrow, ..Reach::default() };
    note_write(crdt, dots, (dot, None), write, effect.creates(), reach);
    dots.keep_deadline(dot, deadline_ms.map(|ms| (ms, observed)));
}

/// Returns `None` if an effect cannot be deferred, and otherwise whether its key has counters.
#[inline]
pub(super) fn admit(
    crdt: &CrdtState,
    keys: &mut StripeMetaGuard<'_>,
    key: &[u8],
    effect: &Effect<'_>,
) -> Option<bool> {
    while keys.is_full() {
        fold_slice(crdt, keys);
    }
    keys.admit(key, effect)
}

/// Defers a write that is in the log already and increments nothing. Returns whether it could.
#[inline]
pub(super) fn try_defer(
    crdt: &CrdtState,
    keys: &mut StripeMetaGuard<'_>,
    write: &NewWrite<'_>,
) -> bool {
    let Some(has_counters) = admit(crdt, keys, write.key, write.effect) else { return false };
    if has_counters {
        keys.reset_counters(write.key, write.effect, write.details);
    }
    keys.push(write);
    true
}

/// Whether an effect leaves a value in some place.
pub(super) fn has_value(effect: &Effect<'_>) -> bool {
    let mut has_any = false;
    names_in(effect, |_, has_value| has_any |= has_value);
    has_any
}

impl Txn<'_> {
    /// Logs and defers a local effect. `details` has the transaction's own term. Returns false,
    /// having logged nothing, if the effect needs a dot map.
    #[inline]
    pub(super) fn log_deferred(
        &mut self,
        (crdt, keys): (&CrdtState, &mut StripeMetaGuard<'_>),
        (dot, table, key): (Dot, Table, &[u8]),
        (effect, ordering): (&Effect<'_>, &Ordering),
        reach: &Reach<'_>,
        mut details: WriteDetails,
    ) -> bool {
        let Some(has_counters) = admit(crdt, keys, key, effect) else { return false };
        let addition = match reach.added {
            [] => None,
            [only] if writes_only(effect, &only.place) => {
                let Some(can_add) = keys.can_add(key, &only.place, dot, only.by) else {
                    return false;
                };
                can_add.then_some(only)
            }
            _ => return false,
        };
        details.is_increment = addition.is_some();
        let order = ordering.resolve(
            (keys, dot),
            |keys, place| keys.root(key, place),
            |keys| keys.has_deadline_write(key),
        );
        let Some(order) = order else { return false };
        details.order = order;
        // Only a value has a term, so a removal need not look up the one that it replaces.
        if (details.term.is_some() || keys.may_inherit_term(None)) && has_value(effect) {
            let Some(term) = keys.term_for(key, effect, details.term) else { return false };
            details.term = term;
        } else {
            details.term = None;
        }
        if let Some(term) = details.term {
            Note::Term { table, key, term }.encode(self.writer.log.effects());
        }
        self.log_order(table, key, order);
        let reset =
            if has_counters { keys.reset_counters(key, effect, details) } else { Vec::new() };
        self.log_details(table, key, &reset);
        if let Some(addition) = addition {
            self.log_increment((crdt, keys), (dot, table, key), addition, reach, details);
        } else if details.is_narrow && reset.is_empty() {
            self.log_details(table, key, &[(Place::string(), Scope::Place, Vec::new())]);
        }
        let log = self.writer.log.effects();
        let start = log.len();
        effect.encode(log);
        keys.push(&NewWrite { dot, key, effect, encoded: &log[start..], details });
        true
    }

    /// Adds to a counter, and logs its run.
    fn log_increment(
        &mut self,
        (crdt, keys): (&CrdtState, &mut StripeMeta),
        (dot, table, key): (Dot, Table, &[u8]),
        Addition { place, by, held }: &Addition,
        reach: &Reach<'_>,
        details: WriteDetails,
    ) {
        let deadline_ms = field_deadline(place, held.as_deref());
        let is_closed = |last: Dot| {
            reach.provisional.is_some_and(|it| last.stamp <= it.stamp) || crdt.own.is_held(last)
        };
        let bytes = &mut self.writer.scratch;
        bytes.clear();
        place.encode(bytes);
        let place_len = bytes.len();
        keys.increment(
            Increment { key, place, details },
            || held.as_deref(),
            |runs| put_sums(bytes, &[runs::add(runs, dot, is_closed, *by, deadline_ms)]),
        );
        let (place, sums) = bytes.split_at(place_len);
        Note::Detail { table, key, place, scope: Scope::Sum, sums }
            .encode(self.writer.log.effects());
    }
}
