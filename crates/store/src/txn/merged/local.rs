//! Records local writes in the CRDT metadata, and logs the details that other replicas need to
//! merge them.

use std::borrow::Cow;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Shards, VersionVector};

use super::{LocalPatch, catch_up};
use crate::collection::{Field, Placed, Score};
use crate::crdt::effects::{
    Detail, KeyWrite, PlaceValue, exact_score, field_of_bytes, field_to_bytes,
};
use crate::crdt::{
    Amount, CrdtState, DotMap, OwnedPut, Place, StripeMeta, Total, WriteDetails, clock_to_bytes,
    sums_to_bytes,
};
use crate::item;
use crate::key::{Key, STRIPES, stripe_of_key};
use crate::kind::Kind;
use crate::record::codec::{Scope, Table};
use crate::record::{Cause, Effect, Note};
use crate::txn::edit::Editor;
use crate::txn::mutate::edited_item;
use crate::txn::{Deadline, Mode, Txn};

/// An increment of a place, as opposed to an overwrite.
#[derive(Clone)]
pub(in crate::txn) struct Addition {
    pub(in crate::txn) place: Place,
    pub(in crate::txn) by: Amount,
    /// The value before the increment.
    pub(in crate::txn) held: PlaceValue,
}

/// The parts of its key that an effect writes.
#[derive(Clone, Copy, Default)]
pub(in crate::txn) struct Reach<'s> {
    /// The effect writes only the value, not the deadline.
    pub(in crate::txn) is_narrow: bool,
    /// An ordered effect replaces a whole string, and does not take its deadline away. If it did,
    /// it would have to survive the concurrent expiry of that string.
    pub(in crate::txn) replaces_string: bool,
    /// Places that the effect increments instead of overwriting.
    pub(in crate::txn) added: &'s [Addition],
    /// The deadline of a key of which the effect writes only a part, in Unix milliseconds.
    pub(in crate::txn) kept_deadline: Option<u64>,
    /// Why the effect deletes its key.
    pub(in crate::txn) removal: Removal,
    /// What a deleted key had, if the effect has been applied already.
    pub(in crate::txn) deleted: Option<&'s Deleted>,
    /// The effect in a form that can be kept without copying, if it writes a whole collection.
    pub(in crate::txn) put: Option<&'s OwnedPut>,
    /// A counter run up to this record may be voided, so an increment must not continue it.
    pub(in crate::txn) provisional: Option<Dot>,
    /// The effect writes only some bits of a string.
    pub(in crate::txn) patch: Option<&'s LocalPatch>,
}

/// What an expiry needs to know about the value that it deletes.
#[derive(Clone, Default)]
pub(in crate::txn) struct Deleted {
    pub(in crate::txn) deadline: PlaceValue,
    /// The number of its other places.
    pub(in crate::txn) places: u64,
}

/// The reason for a delete, which decides how it merges with a concurrent renewal.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::txn) enum Removal {
    /// A client wants the whole key gone.
    #[default]
    Explicit,
    /// A client removed the last element that this replica had.
    Emptied,
    /// Like `Emptied`, but the previous effect has removed the elements, and others may remain
    /// elsewhere; see [`Txn::empties_in_part`].
    Partial,
    /// Only time has passed, so a renewal reverses it.
    Expiry,
}

impl Txn<'_> {
    /// The partitions that a record may belong to if it gets its LSN now.
    pub(in crate::txn) fn may_span(&self, crdt: &CrdtState) -> Shards {
        if !crdt.is_divided() || self.is_common {
            return Shards::COMMON;
        }
        if self.exclusive {
            return crdt.known().holdings.serves;
        }
        let held = self.first.iter().chain(&self.rest);
        let partitions: Shards = held.map(|held| crdt.partition_of(held.number.into())).collect();
        if partitions.is_empty() { Shards::COMMON } else { partitions }
    }

    /// Logs an effect. For a local write, it also records it in the CRDT metadata, and logs the
    /// details that other replicas need to merge it.
    pub(in crate::txn) fn log_crdt_effect(
        &mut self,
        crdt: &CrdtState,
        effect: &Effect<'_>,
        reach: Reach<'_>,
    ) {
        let is_logged = match (&self.mode, effect, effect.key()) {
            (Mode::Serving, _, Some(key)) => self.note_local(crdt, key, effect, reach),
            (Mode::Serving, &Effect::Flush { table }, None) => {
                self.track_flush(crdt, table);
                false
            }
            _ => false,
        };
        if !is_logged {
            effect.encode(self.writer.log.effects());
        }
    }

    /// The stripe of a key that this transaction holds.
    #[inline]
    pub(super) fn stripe_of(&self, key: &[u8]) -> usize {
        match (&self.first, &self.rest[..]) {
            (Some(only), []) | (None, [only]) if !self.exclusive => {
                debug_assert_eq!(usize::from(only.number), stripe_of_key(key), "it is locked");
                only.number.into()
            }
            _ => stripe_of_key(key),
        }
    }

    /// The dot of the open local record in the partition of `stripe`.
    #[inline]
    pub(super) fn dot_of(&self, crdt: &CrdtState, stripe: usize) -> Dot {
        let stamp = self.stamp.expect("an effect belongs to a record").hlc;
        let partition = crdt.partition_of(stripe);
        match self.origin.filter(|_| self.spans.has(partition)) {
            Some(origin) => Dot { stamp, origin: origin.in_shard(partition) },
            None => crdt.name(stamp, partition),
        }
    }

    /// Logs the notes of a local effect on a key. Returns whether it has logged the effect too.
    #[inline]
    fn note_local(
        &mut self,
        crdt: &CrdtState,
        (table, bytes): (Table, &[u8]),
        effect: &Effect<'_>,
        mut reach: Reach<'_>,
    ) -> bool {
        let stripe = self.stripe_of(bytes);
        let dot = self.dot_of(crdt, stripe);
        self.list_local(crdt, dot, stripe, (table, bytes));
        let ordering = self.ordering_of(bytes, effect, &mut reach);
        if !reach.added.is_empty() && self.outlives_listed(crdt, stripe, bytes) {
            reach.provisional = crdt.provisional.last_of(dot, stripe as u16);
        }
        let Deleted { deadline: ends, places } = self.expired_value(bytes, effect, &mut reach);
        let is_partial =
            reach.removal == Removal::Partial || self.creates_in_part(crdt, stripe, effect, &reach);
        if is_partial {
            self.log_details(table, bytes, &[(Place::Deadline, Scope::Partial, Vec::new())]);
            reach = Reach { is_narrow: true, put: None, ..reach };
        }
        let mut keys = crdt.keys(table, stripe);
        if let Some(ahead) = &keys.ahead {
            let note = Note::Seen { table, key: bytes, clock: &clock_to_bytes(&ahead.clock) };
            note.encode(self.writer.log.effects());
        }
        let deadline_ms = reach.kept_deadline;
        if let Some(deadline_ms) = deadline_ms {
            Note::Deadline { table, key: bytes, deadline_ms }.encode(self.writer.log.effects());
        }
        let term = self.term_in(stripe);
        if let Some(put) = reach.put
            && keys.is_deferred(bytes)
            && let own = term.max(keys.large_term(bytes))
            && let Some(term) = keys.term_for(bytes, effect, own)
            && keys.defer_large(bytes, dot, term, put)
        {
            let note = term.map(|term| Note::Term { table, key: bytes, term });
            note.iter().for_each(|note| note.encode(self.writer.log.effects()));
            return false;
        }
        let is_narrow = reach.is_narrow;
        let details = WriteDetails { is_narrow, deadline_ms, term, ..WriteDetails::default() };
        let (place, write) = ((dot, table, bytes), (effect, &ordering));
        let may_defer = reach.patch.is_none() && ends.is_none() && !is_partial;
        if may_defer && self.log_deferred((crdt, &mut keys), place, write, &reach, details) {
            return true;
        }
        catch_up(crdt, &mut keys, Some(bytes));
        let observed = deadline_ms.map(|_| observed_in(crdt, &keys, stripe));
        let details = keys.known.update(bytes, |dots| {
            let write = self.log_patch(dots, dot, effect, reach.patch);
            let mut write = self.log_term(dots, term, effect, write);
            write.order = ordering.resolve_in(dots, dot);
            self.log_order(table, bytes, write.order);
            if reach.removal == Removal::Expiry {
                dots.before_expiry(|cells| cells.count() as u64 >= places);
            }
            let details = note_write(crdt, dots, (dot, ends), write, effect.creates(), reach);
            dots.keep_deadline(dot, deadline_ms.zip(observed.as_ref()));
            details
        });
        self.log_details(table, bytes, &details);
        false
    }

    /// Describes a key that an effect deletes because it has expired. Without a deadline, an expiry
    /// has only removed the key's last field.
    #[inline]
    fn expired_value(&mut self, key: &[u8], effect: &Effect<'_>, reach: &mut Reach<'_>) -> Deleted {
        let is_expiry = reach.removal == Removal::Expiry;
        if !is_expiry && !matches!(effect, Effect::Delete { cause: Cause::Expired, .. }) {
            return Deleted::default();
        }
        let deleted = reach.deleted.cloned().unwrap_or_else(|| self.before_delete(key));
        if is_expiry && deleted.deadline.is_none() {
            reach.removal = Removal::Emptied;
        }
        deleted
    }

    /// The term in which this transaction writes a key, if it runs on the key's primary.
    pub(crate) fn term_of(&self, key: &Key<'_>) -> Option<Dot> {
        self.term_in(key.stripe())
    }

    fn term_in(&self, stripe: usize) -> Option<Dot> {
        self.writer.terms.as_ref()?.get(&self.keyspace.shard_of(stripe)).copied()
    }

    /// Logs the term of the values that an effect writes, if they have one, and adds it to `write`.
    fn log_term<'e>(
        &mut self,
        dots: &DotMap,
        own: Option<Dot>,
        effect: &Effect<'e>,
        mut write: KeyWrite<'e>,
    ) -> KeyWrite<'e> {
        if write.places().any(|it| it.1.is_some())
            && let (Some(term), Some((table, key))) =
                (own.max(dots.replaced_term(&write)), effect.key())
        {
            Note::Term { table, key, term }.encode(self.writer.log.effects());
            write.set_term(term);
        }
        write
    }

    fn track_flush(&mut self, crdt: &CrdtState, table: Table) {
        self.unlist_local(crdt);
        for stripe in 0..STRIPES {
            let mut keys = crdt.keys(table, stripe);
            catch_up(crdt, &mut keys, None);
            if keys.known.is_empty() {
                continue;
            }
            let clock = crdt.clock_within(crdt.about(stripe));
            keys.known.retain(|key, dots| {
                let cleared = dots.clear().into_iter();
                let details: Vec<Detail> =
                    cleared.map(|(place, sums)| (place, Scope::Key, sums)).collect();
                self.log_details(table, key, &details);
                dots.keep_until(&clock);
                !dots.is_empty()
            });
        }
    }

    #[inline]
    pub(super) fn log_details(&mut self, table: Table, key: &[u8], details: &[Detail]) {
        for (place, scope, sums) in details {
            let (place, sums) = (&place.to_bytes()[..], &sums_to_bytes(sums)[..]);
            let detail = Effect::Note(Note::Detail { table, key, place, scope: *scope, sums });
            detail.encode(self.writer.log.effects());
        }
    }

    /// Increments a numeric or missing string. In multi-leader and leaderless modes the increment
    /// is a counter update, so concurrent increments add up. `sum` is the result without concurrent
    /// writers. Returns the text written for a counter update, whose decimal digits may differ from
    /// `sum`, or `None` if `sum` was written.
    pub fn increase(&mut self, key: &Key<'_>, by: Option<Amount>, sum: &[u8]) -> Option<String> {
        let before = self.keyspace.crdt().and_then(|_| self.find(key));
        let text = before.map(|(_, entry)| entry.value().bytes());
        let exact = self.keyspace.crdt().and_then(|_| exact_sum(text, by));
        let Some((by, sum)) = exact else {
            self.put_adding(key, sum.into(), edited_item, Deadline::Keep, &[]);
            return None;
        };
        let text = sum.to_text();
        let held = before.map(|(_, entry)| item::wrap(entry.value().bytes(), entry.item()));
        let added = [Addition { place: Place::string(), by, held }];
        self.put_adding(key, text.as_bytes().into(), edited_item, Deadline::Keep, &added);
        Some(text)
    }
}

/// The increment and the new sum, if both can be represented exactly.
fn exact_sum(held: Option<&[u8]>, by: Option<Amount>) -> Option<(Amount, Amount)> {
    let before = held.map_or(Some(Amount::ZERO), Amount::of_text)?;
    by.and_then(|by| Some((by, before.plus(by).to_amount()?)))
}

/// The [deadline](crate::crdt::CounterRun::deadline_ms) that an increment of `held` keeps.
pub(super) fn field_deadline(place: &Place, held: Option<&[u8]>) -> Option<u64> {
    let is_field = place.kind() == Some(Kind::Hash);
    held.filter(|_| is_field).and_then(|it| field_of_bytes(it).1)
}

/// The records that a local write to a stripe observes.
pub(super) fn observed_in(crdt: &CrdtState, keys: &StripeMeta, stripe: usize) -> VersionVector {
    keys.clock(&crdt.clock_within(crdt.about(stripe)))
}

/// Records a write in a key's CRDT metadata. `ends` is the key's deadline if it has expired.
/// Returns the details that other regions need.
pub(super) fn note_write(
    crdt: &CrdtState,
    dots: &mut DotMap,
    (dot, ends): (Dot, PlaceValue),
    write: KeyWrite<'_>,
    creates: bool,
    Reach { is_narrow, added, removal, provisional, .. }: Reach<'_>,
) -> Vec<Detail> {
    let author = write.author(dot);
    let KeyWrite { is_whole, is_expiry, is_patch, .. } = write;
    let is_whole = is_whole && !is_narrow;
    let mut details = Vec::new();
    if removal == Removal::Expiry && !is_planted(Defect::ExpiryIsFinal) {
        dots.expired.advance(dot);
        details.push((Place::Deadline, Scope::Expiry, Vec::new()));
    } else if removal == Removal::Emptied && dots.expired.ends().len() > 0 {
        // Another replica may be restoring elements that the client has never seen.
        details.push((Place::Deadline, Scope::Emptied, Vec::new()));
    }
    if is_whole {
        let cleared = match is_expiry || removal == Removal::Expiry {
            true => dots.expire(ends),
            false => dots.clear(),
        };
        let cleared = cleared.into_iter();
        details.extend(cleared.map(|(place, sums)| (place, Scope::Key, sums)));
    }
    if !is_whole && let Some(kind) = write.places().find_map(|it| it.0.class()) {
        // Writing to the visible type resolves a type conflict in its favor.
        for place in dots.hidden_by(kind) {
            let sums = dots.hold(&place, None);
            details.push((place, Scope::Nothing, sums));
        }
    }
    for (place, held) in write.into_places() {
        if is_narrow && place == Place::Deadline {
            continue;
        }
        let addition = added.iter().find(|it| it.place == place);
        // A place that this same record already wrote can simply be overwritten.
        if let Some(Addition { by, held, .. }) =
            addition.filter(|it| dots.can_add(&place, dot, it.by))
        {
            let deadline_ms = field_deadline(&place, held.as_deref());
            let known = crdt.known();
            let mut closed = Cow::Borrowed(&known.held);
            provisional.into_iter().for_each(|last| closed.to_mut().advance(last));
            let sum = dots.add(&place, dot, &closed, *by, held.clone(), deadline_ms);
            details.push((place, Scope::Sum, vec![sum]));
            continue;
        }
        let sums = dots.hold(&place, held.map(|value| author(&place, value)));
        // For a whole-key write, these details were added when the key was cleared.
        if is_narrow || (!is_whole && !sums.is_empty()) {
            details.push((place, Scope::Place, sums));
        }
    }
    if (is_whole && (!creates || is_patch)) || removal == Removal::Partial {
        // The key may have had another type, or another base.
        dots.keep_until(&crdt.seen(Shards::COMMON.with(dot.origin.shard().into())));
    }
    details
}

impl Editor<'_, '_> {
    /// Like [`Txn::increase`], for a hash field.
    pub(in crate::txn) fn increase_field(
        &mut self,
        field: Field<'_>,
        by: Option<Amount>,
    ) -> Option<String> {
        if !self.is_merged() {
            self.put_field(field);
            return None;
        }
        let held = self.table().get(field.name);
        let value = held.map(|held| held.value);
        // A field that expired here may still exist elsewhere, so overwrite it.
        let has_ended = held.is_none() && self.table().at(0).get(field.name).is_some();
        let Some((by, sum)) = exact_sum(value, by).filter(|_| !has_ended) else {
            self.put_field(field);
            return None;
        };
        let place = Place::In(self.kind, field.name.into());
        let held = held.map(|held| field_to_bytes(self.kind, held.value, held.deadline));
        let text = sum.to_text();
        self.put_field(Field { value: text.as_bytes(), ..field });
        self.added.push(Addition { place, by, held });
        Some(text)
    }

    /// Like `increase_field`, for an element of a registered type that holds a decimal number.
    pub(in crate::txn) fn increase_element(&mut self, name: &[u8], by: Amount) {
        let held = self.value().as_other().and_then(|value| value.value_of(name));
        let sum = held.as_deref().and_then(Amount::of_text).unwrap_or_default().plus(by);
        self.put_encoded(name, sum.to_text().as_bytes());
        self.added.push(Addition { place: Place::In(self.kind, name.into()), by, held });
    }

    /// The exact sum from which the score at `place` was rounded, if the metadata still has it.
    fn exact(&self, place: &Place) -> Option<Total> {
        let (crdt, key) = (self.txn.keyspace.crdt()?, self.key.bytes());
        if let Some(sum) = self.txn.tentative_score(key, place) {
            return Some(sum.into());
        }
        let mut keys = crdt.keys(self.txn.table, self.key.stripe());
        if keys.is_deferred(key)
            && let Ok(counter) = keys.counter(key, place)
        {
            return exact_score(counter?.reading()?);
        }
        catch_up(crdt, &mut keys, Some(key));
        exact_score(keys.known.get(key)?.reading(place)?)
    }

    /// Like `increase_field`, for the score of a sorted set member.
    pub(in crate::txn) fn increase_score(
        &mut self,
        member: &[u8],
        sum: Score,
        by: f64,
    ) -> (Placed, Score) {
        if !self.is_merged() {
            return (self.put_score(member, sum), sum);
        }
        let held = self.sorted().score(member);
        let place = Place::In(self.kind, member.into());
        let before = match held {
            Some(held) => {
                // The sum ignores this transaction's tentative overwrites.
                let is_current =
                    |sum: &Total| !self.txn.is_tentative() || sum.to_float() == held.value();
                let exact = self.exact(&place).filter(is_current);
                exact.map_or_else(|| Amount::of_float(held.value()), Total::to_amount)
            }
            None => Some(Amount::ZERO),
        };
        let by = Amount::of_increment(by, sum.value());
        let Some((by, exact)) = by.and_then(|by| Some((by, before?.plus(by).to_amount()?))) else {
            return (self.put_score(member, sum), sum);
        };
        let sum = Score::new(exact.to_float()).unwrap_or(sum);
        let placed = self.put_score(member, sum);
        self.txn.on_tentative_score(self.key.bytes(), &place, exact);
        self.added.push(Addition { place, by, held: held.map(|held| held.to_bytes().into()) });
        (placed, sum)
    }
}
