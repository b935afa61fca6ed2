//! Keyspaces that several regions write: what is done here is noted, what was done elsewhere is merged.
//!
//! A record of another region changes the plain value, by the same mutators as a command, and its effects here are
//! logged: followers and recovery need not merge. Before them stands the record as it came
//! ([`Note::Merged`]), for who has to know what others had seen.
//!
//! Invariants: a key and what is remembered of it change under the same stripe's lock; records of other regions come in
//! an order in which none comes before those that its origin had seen; by one thread.

mod ahead;
pub(super) mod catalog;
mod conflict;
mod digest;
mod lists;
mod memory;
mod plain;
mod repair;
mod replayed;
mod show;
mod sketch;
mod standing;
mod state;
#[cfg(test)]
mod tests;

use trefoil_clock::{Dot, Hlc, Lsn, ShardId, Shards, VersionVector};

use crate::collection::{Field, Placed, Score};
use crate::crdt::effects::{
    Detail, KeyDelta, KeyWrite, PlaceValue, RecordDelta, exact_score, field_to_bytes,
};
use crate::crdt::{
    Amount, Changes, Clocks, CrdtState, Delta, DotMap, Place, RegionProgress, StoredValue,
    StripeMeta, Write, clock_of_bytes, clock_to_bytes, put_clock, sums_to_bytes,
};
use crate::entry::Entry;
use crate::item;
use crate::key::{Key, STRIPES};
use crate::keyspace::Keyspace;
use crate::record::codec::{Scope, Table};
use crate::record::{Cause, DecodeError, Effect, Note};

use super::edit::Editor;
use super::mutate::edited_item;
use super::{Deadline, Mode, Outcome, StripeId, Txn, Writer};
pub use ahead::prefetch_told;
pub use conflict::set_handler;
pub use digest::{Comparison, KeyDigest, compare, key_digests, stripe_digest, tell_digest};
pub use repair::KeySample;
use show::Stored;
pub(crate) use standing::keep;
pub use standing::{begin_reign, clear_strays, stand, tell_holdings};
use state::State;
pub use state::{hold, merge_state, tell_stripe};

/// A record of another region.
#[derive(Clone, Copy, Debug)]
pub struct Foreign<'r> {
    /// Its name.
    pub dot: Dot,
    /// What its origin held, with it.
    pub clock: &'r VersionVector,
    /// Its effects, as they lie in its origin's log.
    pub effects: &'r [u8],
}

/// How such a record stands to what is here.
#[derive(Clone, Copy, Debug)]
pub struct Fit {
    /// The last record of its origin that is held here.
    pub held_to: Hlc,
    /// Its writer had seen what everybody is known to hold of its shard.
    pub knows_held: bool,
    /// All else that he had seen is here.
    pub is_ready: bool,
    /// Its shard is only kept here for others.
    pub is_only_kept: bool,
}

impl Foreign<'_> {
    /// How it stands to what a keyspace holds.
    ///
    /// # Panics
    /// The keyspace is written by one region only.
    #[must_use]
    pub fn fit(&self, keyspace: &Keyspace) -> Fit {
        let crdt = keyspace.crdt().expect("a keyspace of several regions");
        let (known, shard) = (crdt.known(), self.dot.origin.shard());
        let is_here = |end: Dot| end == self.dot || end.stamp <= known.end(end.origin);
        Fit {
            held_to: known.end(self.dot.origin),
            knows_held: self.clock.includes_within(&known.held, shard.into()),
            is_ready: self.clock.ends().all(is_here),
            is_only_kept: crdt.is_divided() && known.holdings.keeps.has(shard),
        }
    }
}

/// Something that is added to a place, and does not replace what it holds.
pub(super) struct Addition {
    pub(super) place: Place,
    pub(super) by: Amount,
    /// What the place held before.
    pub(super) held: PlaceValue,
}

/// What of its key an effect speaks of.
#[derive(Clone, Copy, Default)]
pub(super) struct Reach<'s> {
    /// Of the value only, not of its deadline.
    pub(super) is_narrow: bool,
    /// Of these places it does not say what they hold, but what is added.
    pub(super) added: &'s [Addition],
}

impl Txn<'_> {
    /// Shards that a record is one of that is numbered now.
    pub(super) fn may_span(&self, crdt: &CrdtState) -> Shards {
        if !crdt.is_divided() || self.is_common {
            return Shards::COMMON;
        }
        if self.exclusive {
            return crdt.known().holdings.serves;
        }
        let held = self.first.iter().chain(&self.rest);
        let shards: Shards = held.map(|held| crdt.shard_of(held.number.into())).collect();
        if shards.is_empty() { Shards::COMMON } else { shards }
    }

    /// Notes what this region does, and logs what others have to know besides.
    pub(super) fn tell(&mut self, effect: &Effect<'_>, reach: Reach<'_>) {
        let (Some(crdt), Mode::Serving) = (self.keyspace.crdt(), &self.mode) else { return };
        let stamp = self.stamp.expect("an effect belongs to a record");
        match (effect, effect.key()) {
            (_, Some((table, bytes))) => {
                let key = self.keyspace.key(bytes);
                let dot = crdt.name(stamp.hlc, crdt.shard_of(key.stripe()));
                let ends = match effect {
                    Effect::Delete { cause: Cause::Expired, .. } => {
                        let hasher = self.keyspace.hasher();
                        Stored::new(self.look_up(&key), hasher).get(&Place::Deadline)
                    }
                    _ => None,
                };
                let mut keys = crdt.keys(table, key.stripe());
                if let Some(ahead) = &keys.ahead {
                    let note =
                        Note::Seen { table, key: bytes, clock: &clock_to_bytes(&ahead.clock) };
                    note.encode(self.writer.log.effects());
                }
                let may_wait = reach.added.is_empty() && ends.is_none();
                let details = match may_wait && keys.try_defer(dot, effect, reach.is_narrow) {
                    true if !reach.is_narrow => return,
                    true => vec![(Place::string(), Scope::Place, Vec::new())],
                    false => {
                        catch_up(crdt, &mut keys, Some(bytes));
                        keys.known
                            .update(bytes, |dots| note(crdt, dots, (dot, ends), effect, reach))
                    }
                };
                drop(keys);
                self.log_details(table, bytes, &details);
            }
            (&Effect::Flush { table }, None) => self.tell_flush(crdt, table),
            (_, None) => {}
        }
    }

    fn tell_flush(&mut self, crdt: &CrdtState, table: Table) {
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

    fn log_details(&mut self, table: Table, key: &[u8], details: &[Detail]) {
        for (place, scope, sums) in details {
            let (place, sums) = (&place.to_bytes()[..], &sums_to_bytes(sums)[..]);
            let detail = Effect::Note(Note::Detail { table, key, place, scope: *scope, sums });
            detail.encode(self.writer.log.effects());
        }
    }

    /// Makes a string that is a number, or nothing, the sum of it and another one. Where several regions write, each of
    /// them adds: none takes back what others add meanwhile. `sum` is what it is if nobody else writes; what was written
    /// is returned, which may have other digits behind the point.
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

/// What is added and the sum, if both are exact.
pub(super) fn exact_sum(held: Option<&[u8]>, by: Option<Amount>) -> Option<(Amount, Amount)> {
    let before = held.map_or(Some(Amount::ZERO), Amount::of_text)?;
    by.map(|by| (by, before.plus(by)))
}

/// Remembers what was put off, of a key or of all.
fn catch_up(crdt: &CrdtState, keys: &mut StripeMeta, key: Option<&[u8]>) {
    keys.catch_up(key, |dots, dot, effect, is_narrow| {
        note(crdt, dots, (dot, None), effect, Reach { is_narrow, added: &[] });
    });
}

/// Remembers what an effect does to a key; `ends` is its deadline if it has expired. What others have to know of it is returned.
fn note(
    crdt: &CrdtState,
    dots: &mut DotMap,
    (dot, ends): (Dot, PlaceValue),
    effect: &Effect<'_>,
    Reach { is_narrow, added }: Reach<'_>,
) -> Vec<Detail> {
    let KeyWrite { is_whole, is_expiry, places } = KeyWrite::of(effect);
    let is_whole = is_whole && !is_narrow;
    let mut details = Vec::new();
    if is_whole {
        let cleared = match is_expiry {
            true => dots.expire(ends),
            false => dots.clear(),
        };
        let cleared = cleared.into_iter();
        details.extend(cleared.map(|(place, sums)| (place, Scope::Key, sums)));
    }
    if let Some(kind) = places.iter().find_map(|(place, _)| place.class()).filter(|_| !is_whole) {
        // Who goes on with what is shown has decided for it.
        for place in dots.hidden_by(kind) {
            let sums = dots.hold(&place, None);
            details.push((place, Scope::Nothing, sums));
        }
    }
    for (place, held) in places {
        if is_narrow && place == Place::Deadline {
            continue;
        }
        let addition = added.iter().find(|it| it.place == place);
        // What this very record has written it may as well write anew.
        if let Some(Addition { by, held, .. }) =
            addition.filter(|_| !dots.is_written_by(&place, dot))
        {
            let sum = dots.add(&place, dot, &crdt.known().held, *by, held.clone());
            details.push((place, Scope::Sum, vec![sum]));
            continue;
        }
        let sums = dots.hold(&place, held.map(|value| Write { dot, value }));
        // Of a whole key it was said when it was cleared.
        if is_narrow || (!is_whole && !sums.is_empty()) {
            details.push((place, Scope::Place, sums));
        }
    }
    let creates = matches!(
        effect,
        Effect::PutString { creates: true, .. } | Effect::Edit { creates: true, .. }
    );
    if is_whole && !creates {
        // It may have been of another kind.
        dots.keep_until(&crdt.seen(Shards::COMMON.with(dot.origin.shard().into())));
    }
    details
}

/// What became of a record of another region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merged {
    /// It is merged, now or before.
    Yes(Outcome),
    /// Nothing was done: it can only be merged by who is alone.
    NeedsAlone,
    /// Nothing was done: its writer had seen something that is not here.
    TooEarly,
}

/// Merges a record of another region into a keyspace. The caller is inside the shared side of the exclusive gate, or,
/// `is_alone`, holds it.
///
/// # Errors
/// The record is damaged, or was written by a newer release; nothing was done.
///
/// # Panics
/// The keyspace is written by one region only.
pub fn merge(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign: &Foreign<'_>,
    is_alone: bool,
) -> Result<Merged, DecodeError> {
    let &Foreign { dot, clock, effects } = foreign;
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let (is_known, holdings) = {
        let known = crdt.known();
        (known.merged.covers(dot), known.holdings)
    };
    if is_known || effects.is_empty() {
        return Ok(Merged::Yes(Outcome::default()));
    }
    let shard = Shards::from(dot.origin.shard());
    if crdt.is_divided() && !holdings.merges().with(Shards::COMMON).includes(shard) {
        let is_kept = holdings.keeps.includes(shard);
        let outcome = is_kept.then(|| keep_for_others(keyspace, writer, foreign));
        return Ok(Merged::Yes(outcome.unwrap_or_default()));
    }
    if let Some(outcome) = plain::take_over(keyspace, writer, foreign)? {
        return Ok(Merged::Yes(outcome));
    }
    if let Effect::Note(Note::Catalog { entries }) = Effect::decode(&mut &effects[..])? {
        return Ok(Merged::Yes(catalog::merge_record(keyspace, crdt, writer, foreign, entries)));
    }
    let told = RecordDelta::of(|_| dot, effects)?;
    told.keys.values().try_for_each(|saying| saying.delta.check(dot.stamp))?;
    let own = crdt.clock_within(shard.with(Shards::COMMON));
    if told.keys.values().any(|saying| !own.includes(&saying.seen)) {
        return Ok(Merged::TooEarly);
    }
    if told.needs_alone() && !is_alone {
        return Ok(Merged::NeedsAlone);
    }
    let stripe_of = |(table, key): &(Table, Box<[u8]>)| {
        StripeId::new(*table, keyspace.key(key).stripe() as u16)
    };
    let mut txn = match is_alone {
        true => Txn::exclusive(keyspace, writer, 0),
        false => {
            let mut stripes: Vec<StripeId> = told.keys.keys().map(stripe_of).collect();
            Txn::several(keyspace, writer, 0, &mut stripes)
        }
    };
    txn.begin_merged(crdt, foreign);
    txn.join_all(crdt, &told, shard, Clocks { own: &own, theirs: clock });
    Ok(Merged::Yes(txn.commit()))
}

/// Keeps a record of what does not lie here: somebody is away who needs it.
fn keep_for_others(
    keyspace: &Keyspace,
    writer: &mut Writer,
    &Foreign { dot, clock, effects }: &Foreign<'_>,
) -> Outcome {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.mode = Mode::Merging;
    keyspace.sequencer().resume(Lsn::ZERO, dot.stamp);
    crdt.known().merged.advance(dot);
    txn.begin(effects.len() + 64);
    Note::Kept { dot, clock: &clock_to_bytes(clock), effects }.encode(txn.writer.log.effects());
    txn.commit()
}

impl Txn<'_> {
    /// Begins the record that a foreign one becomes here, with that one as it came.
    fn begin_merged(&mut self, crdt: &CrdtState, &Foreign { dot, clock, effects }: &Foreign<'_>) {
        self.mode = Mode::Merging;
        // What is written here from now on was written later.
        self.keyspace.sequencer().resume(Lsn::ZERO, dot.stamp);
        // Before it is numbered: a snapshot that begins behind it has to hold it.
        crdt.known().merged.advance(dot);
        self.begin(2 * effects.len() + 64);
        let Writer { clock: bytes, log, .. } = &mut *self.writer;
        bytes.clear();
        put_clock(bytes, clock);
        Note::Merged { dot, clock: bytes, effects }.encode(log.effects());
    }

    /// Remembers what a record says that is about to be replayed, as who leads this region did.
    ///
    /// # Errors
    /// It is damaged; nothing is remembered.
    pub(crate) fn remember(&mut self, effects: &[u8]) -> Result<(), DecodeError> {
        let (Some(crdt), Some(stamp)) = (self.keyspace.crdt(), self.stamp) else {
            return Ok(());
        };
        if effects.is_empty() {
            return Ok(());
        }
        match Effect::decode(&mut &effects[..])? {
            Effect::Note(note @ Note::Progress { .. }) => {
                crdt.record_progress(Some(stamp.lsn), &RegionProgress::decode(&note)?);
                crdt.compact();
            }
            Effect::Note(Note::Merged { dot, clock, effects }) => {
                let clock = clock_of_bytes(clock)?;
                if !self.replay_plain_remote(crdt, dot, &clock, effects)? {
                    let told = RecordDelta::of(|_| dot, effects)?;
                    let clocks = Clocks { own: &crdt.clock(), theirs: &clock };
                    self.join_all(crdt, &told, dot.origin.shard().into(), clocks);
                }
                crdt.known().merged.advance(dot);
            }
            Effect::Note(Note::Kept { dot, .. }) => crdt.known().merged.advance(dot),
            Effect::Note(note @ Note::State { .. }) => self.join_state(&State::decode(&note)?),
            Effect::Note(Note::Holds { clock }) => crdt.known().hold(&clock_of_bytes(clock)?),
            Effect::Note(note @ Note::Handler { .. }) => {
                crdt.name(stamp.hlc, ShardId(0));
                crdt.install_handler(&note);
            }
            Effect::Note(Note::Catalog { .. }) => _ = crdt.name(stamp.hlc, ShardId(0)),
            // What follows is no statement of this region.
            Effect::Note(Note::Spans { shards }) if shards.is_empty() => {}
            _ if self.replay_plain_local(crdt, stamp.hlc, effects)? => {}
            effect => {
                let own = crdt.clock();
                let name = |shard| crdt.name(stamp.hlc, shard);
                match effect {
                    Effect::Note(Note::Spans { shards }) => {
                        shards.iter().for_each(|it| _ = name(it));
                    }
                    Effect::Note(Note::Begins { .. } | Note::Lies { .. }) => _ = name(ShardId(0)),
                    _ if !crdt.is_divided() => _ = name(ShardId(0)),
                    _ => {}
                }
                let shard_of = |key: &[u8]| crdt.shard_of(self.keyspace.key(key).stripe());
                let told = RecordDelta::of(|key| name(shard_of(key)), effects)?;
                let clocks = Clocks { own: &own, theirs: &crdt.clock() };
                self.join_all(crdt, &told, Shards::ALL, clocks);
            }
        }
        Ok(())
    }

    /// Merges what a record says of some shards.
    fn join_all(
        &mut self,
        crdt: &CrdtState,
        told: &RecordDelta,
        shards: Shards,
        clocks: Clocks<'_>,
    ) {
        let table = self.table;
        for &table in &told.flushed {
            self.join_flush(crdt, (table, shards), told, clocks);
        }
        for ((table, key), KeyDelta { delta, seen, .. }) in &told.keys {
            self.table = *table;
            let mut theirs = clocks.theirs;
            let mut with = VersionVector::default();
            if *seen != with {
                with.clone_from(seen);
                with.join(theirs);
                theirs = &with;
            }
            self.join(crdt, key, delta, Clocks { theirs, ..clocks });
        }
        self.table = table;
        if let Some(handler) = &told.handler
            && let Ok(Effect::Note(note)) = Effect::decode(&mut &handler[..])
            && crdt.install_handler(&note)
            && matches!(self.mode, Mode::Merging)
        {
            self.show_contested(crdt);
        }
    }

    /// Another region has emptied shards of a table: what it had seen of keys that it said nothing else of goes.
    fn join_flush(
        &mut self,
        crdt: &CrdtState,
        (table, shards): (Table, Shards),
        told: &RecordDelta,
        clocks: Clocks<'_>,
    ) {
        let nothing = Delta { is_whole: true, ..Delta::default() };
        self.table = table;
        for stripe in (0..STRIPES).filter(|stripe| shards.has(crdt.shard_of(*stripe))) {
            self.note_invisible_merge(crdt, stripe);
            let mut lately_written = crdt.keys(table, stripe);
            catch_up(crdt, &mut lately_written, None);
            let mut keys: Vec<Box<[u8]>> = lately_written.known.keys().map(Box::from).collect();
            drop(lately_written);
            if self.keyspace.has_table(table) {
                let held = self.keyspace.hold(table, stripe as u16);
                let mut meet = |pointer| keys.push(Entry::from_pointer(pointer).key().into());
                held.state().index.for_each(&mut meet);
            }
            keys.sort_unstable();
            keys.dedup();
            keys.retain(|key| !told.keys.contains_key(&(table, key.clone())));
            keys.iter().for_each(|key| self.join(crdt, key, &nothing, clocks));
            self.let_go();
        }
    }

    /// Merges what was said of a key of the selected table.
    fn join(&mut self, crdt: &CrdtState, bytes: &[u8], delta: &Delta, clocks: Clocks<'_>) {
        let (own, theirs);
        let clocks = match crdt.is_divided() {
            false => clocks,
            // What is held of other shards is not to be remembered with this key.
            true => {
                let about = crdt.about(self.keyspace.key(bytes).stripe());
                (own, theirs) = (clocks.own.within(about), clocks.theirs.within(about));
                Clocks { own: &own, theirs: &theirs }
            }
        };
        self.join_key(crdt, bytes, delta, clocks, |dots, clocks, shown| {
            dots.join(delta, clocks, shown)
        });
    }

    /// The same where `hear` takes in what is remembered.
    fn join_key(
        &mut self,
        crdt: &CrdtState,
        bytes: &[u8],
        delta: &Delta,
        clocks: Clocks<'_>,
        hear: impl FnOnce(&mut DotMap, Clocks<'_>, &Stored<'_>) -> Changes,
    ) {
        let key = self.keyspace.key(bytes);
        if self.is_recalled(crdt, bytes) {
            return;
        }
        let found = self.look_up(&key);
        let mut keys = crdt.keys(self.table, key.stripe());
        catch_up(crdt, &mut keys, Some(bytes));
        let mut dots = keys.known.take(bytes);
        let ahead = keys.ahead.as_ref().map(|_| keys.clock(clocks.own));
        let clocks = Clocks { own: ahead.as_ref().unwrap_or(clocks.own), ..clocks };
        drop(keys);
        let changes = hear(&mut dots, clocks, &Stored::new(found, self.keyspace.hasher()));
        if matches!(self.mode, Mode::Merging) {
            let version = |found: Option<(_, Entry)>| found.map(|(_, entry)| entry.version());
            let before = version(found);
            self.show(&key, &changes, &dots);
            if version(self.look_up(&key)) == before {
                self.note_invisible_merge(crdt, key.stripe());
            }
        }
        self.note_conflicts(crdt, bytes, delta, &dots);
        if !dots.is_empty() {
            crdt.keys(self.table, key.stripe()).known.put(bytes, dots);
        }
    }
}

impl Editor<'_, '_> {
    /// See [`Txn::increase`].
    pub(super) fn increase_field(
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
        // What has expired here may still be there elsewhere: it is written over.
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

    /// The sum that the score at a place was rounded from, if it is remembered.
    fn exact(&self, place: &Place) -> Option<Amount> {
        let (crdt, key) = (self.txn.keyspace.crdt()?, self.key.bytes());
        let mut keys = crdt.keys(self.txn.table, self.key.stripe());
        catch_up(crdt, &mut keys, Some(key));
        exact_score(keys.known.get(key)?.reading(place)?)
    }

    /// The same for the score of a member.
    pub(super) fn increase_score(&mut self, member: &[u8], sum: Score, by: f64) -> (Placed, Score) {
        if !self.is_merged() {
            return (self.put_score(member, sum), sum);
        }
        let held = self.sorted().score(member);
        let place = Place::In(self.kind, member.into());
        let before = match held {
            Some(held) => self.exact(&place).or_else(|| Amount::of_float(held.value())),
            None => Some(Amount::ZERO),
        };
        let Some((before, by)) = before.zip(Amount::of_float(by)) else {
            return (self.put_score(member, sum), sum);
        };
        let sum = Score::new(before.plus(by).to_float()).unwrap_or(sum);
        let placed = self.put_score(member, sum);
        self.added.push(Addition { place, by, held: held.map(|held| held.to_bytes().into()) });
        (placed, sum)
    }
}
