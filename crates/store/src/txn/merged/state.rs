//! All that a region has, for another one that was away for longer than logs reach.
//!
//! It is told stripe by stripe. Of keys that are settled the name is enough: they are the same everywhere. Of the others all is told, values and
//! who wrote them, and what is not named is gone. Whoever hears it merges what is there with what was written here meanwhile.
//!
//! Stripes are told at different moments, so a stripe that was heard is *ahead* of the region: more is held of it than
//! of others. The region holds it all once the last stripe has come, and then as much as was held when the first was told;
//! the log goes on from there. Who writes a key that is ahead says so ([`Note::Seen`]), for others have to know what he had seen.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Hlc, Lsn, VersionVector};

use crate::crdt::effects::{KeyWrite, PlaceValue};
use crate::crdt::{
    Clocks, CrdtState, Delta, DotMap, Place, StoredValue, clock_of_bytes, clock_to_bytes,
};
use crate::entry::Entry;
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::record::codec::{TABLES, Table, put_bytes, take_bytes};
use crate::record::{DecodeError, Effect, Note};
use crate::txn::{Carried, Deadline, Mode, Outcome, StripeId, Txn, Writer};

use super::catch_up;

impl Keyspace {
    /// Whether the state of another region has come in part: no snapshot may begin before the rest has.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        self.ahead() != VersionVector::default()
    }

    /// What is held of some stripes, and perhaps not of others.
    #[must_use]
    pub fn ahead(&self) -> VersionVector {
        self.crdt().map(CrdtState::ahead).unwrap_or_default()
    }

    /// Tables that were ever written to: the others have nothing to be told.
    pub fn tables(&self) -> impl Iterator<Item = Table> {
        (0..TABLES).filter(|&table| self.has_table(table))
    }
}

/// Adds all that is here of a stripe to `out`, as a [`Note::State`]; it has all records up to the one that is returned. Who `is_new` to it
/// does not know what all others do. The caller sees to it that no exclusive transaction runs meanwhile.
///
/// # Panics
/// The keyspace is written by one region only.
pub fn tell_stripe(
    keyspace: &Keyspace,
    (table, stripe): (Table, u16),
    is_new: bool,
    out: &mut Vec<u8>,
) -> Lsn {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let (mut unchanged, mut effects, mut values) = (Vec::new(), Vec::new(), Vec::new());
    let about = crdt.about(stripe.into());
    if !keyspace.has_table(table) {
        let clock = &clock_to_bytes(&crdt.clock_within(about))[..];
        let lsn = keyspace.sequencer().last_lsn();
        let [stable, unchanged, effects] = [&[][..]; 3];
        Note::State { table, stripe, clock, stable, unchanged, effects, is_new }.encode(out);
        return lsn;
    }
    let held = keyspace.hold(table, stripe);
    let mut keys = crdt.keys(table, stripe.into());
    catch_up(crdt, &mut keys, None);
    let clock = keys.clock(&crdt.clock_within(about));
    let known_settled = crdt.known().stable.within(about);
    let stable = keys.stable(&known_settled);
    let lsn = keyspace.sequencer().last_lsn();
    // What went from a key leaves no trace but its version.
    let settled_to = (!is_new).then(|| keyspace.reached_by(&known_settled, about)).flatten();
    let settled_to = settled_to.unwrap_or(Lsn::ZERO);
    held.state().index.for_each(|pointer| {
        let entry = Entry::from_pointer(pointer);
        match entry.version() < settled_to.0 && !keys.known.contains_key(entry.key()) {
            true => put_bytes(&mut unchanged, entry.key()),
            false => values.push((Box::<[u8]>::from(entry.key()), Carried::of_entry(entry))),
        }
    });
    for (key, dots) in keys.known.iter() {
        Note::Remembered { table, key, dots: &dots.to_bytes() }.encode(&mut effects);
    }
    drop((keys, held));
    for (key, value) in &values {
        value.iter().for_each(|value| value.encode(table, key, &mut effects));
    }
    let (clock, stable) = (&clock_to_bytes(&clock)[..], &clock_to_bytes(&stable)[..]);
    let (unchanged, effects) = (&unchanged[..], &effects[..]);
    Note::State { table, stripe, clock, stable, unchanged, effects, is_new }.encode(out);
    lsn
}

/// Merges what another region has of a stripe. The caller is inside the shared side of the exclusive gate, and the only one who merges.
///
/// # Errors
/// It is damaged, or was written by a newer release; nothing was done.
///
/// # Panics
/// The keyspace is written by one region only, or this is no [`Note::State`].
pub fn merge_state(
    keyspace: &Keyspace,
    writer: &mut Writer,
    note: &Note<'_>,
) -> Result<Outcome, DecodeError> {
    let state = State::decode(note)?;
    let last = state.clock.ends().map(|end| end.stamp).max().unwrap_or(Hlc(0));
    let is_here = |key: &&[u8]| keyspace.key(key).stripe() == usize::from(state.stripe);
    let strings = state.strings.iter().map(|(key, _)| key);
    if usize::from(state.stripe) >= STRIPES || !state.keys.keys().chain(strings).all(is_here) {
        return Err(DecodeError::NotAValue);
    }
    state.keys.values().try_for_each(|told| told.delta.check(last))?;
    let mut stripes = vec![StripeId::new(state.table, state.stripe)];
    let mut txn = Txn::several(keyspace, writer, 0, &mut stripes);
    txn.mode = Mode::Merging;
    // What is written here from now on was written later.
    keyspace.sequencer().resume(Lsn::ZERO, last);
    txn.begin(64);
    note.encode(txn.writer.log.effects());
    txn.join_state(&state);
    Ok(txn.commit())
}

/// All stripes of another region's state have come: all is held that it held when the first one was told.
///
/// # Panics
/// The keyspace is written by one region only.
pub fn hold(keyspace: &Keyspace, writer: &mut Writer, clock: &VersionVector) -> Outcome {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.mode = Mode::Merging;
    // Before it is numbered: a snapshot that begins behind it has to say so.
    crdt.known().hold(clock);
    txn.begin(64);
    Note::Holds { clock: &clock_to_bytes(clock) }.encode(txn.writer.log.effects());
    txn.commit()
}

/// A [`Note::State`].
pub(super) struct State<'r> {
    table: Table,
    stripe: u16,
    clock: VersionVector,
    stable: VersionVector,
    unchanged: BTreeSet<&'r [u8]>,
    keys: BTreeMap<&'r [u8], RecordDelta>,
    /// Further keys, and most: strings of which it is forgotten who wrote them.
    strings: Vec<(&'r [u8], Effect<'r>)>,
    is_new: bool,
}

/// What is told of one key.
#[derive(Default)]
struct RecordDelta {
    delta: Delta,
    kept_until: VersionVector,
}

impl RecordDelta {
    fn new(dots: DotMap, value: Vec<(Place, PlaceValue)>) -> RecordDelta {
        RecordDelta { delta: dots.whole(value), kept_until: dots.kept_until }
    }
}

impl<'r> State<'r> {
    pub(super) fn decode(note: &Note<'r>) -> Result<State<'r>, DecodeError> {
        let &Note::State { table, stripe, clock, stable, mut unchanged, mut effects, is_new } =
            note
        else {
            unreachable!("this is called with a state")
        };
        let mut names = BTreeSet::new();
        while !unchanged.is_empty() {
            names.insert(take_bytes(&mut unchanged)?);
        }
        let (mut recents, mut values) = (BTreeMap::<_, DotMap>::new(), BTreeMap::new());
        let mut strings = Vec::new();
        while !effects.is_empty() {
            let effect = Effect::decode(&mut effects)?;
            let (_, key) =
                effect.key().filter(|(of, _)| *of == table).ok_or(DecodeError::NotAPut)?;
            match effect {
                Effect::Note(Note::Remembered { dots, .. }) => {
                    recents.insert(key, DotMap::of_bytes(dots)?);
                }
                // What is remembered comes first.
                Effect::PutString { .. } if !recents.contains_key(key) => {
                    strings.push((key, effect));
                }
                _ => drop(values.insert(key, KeyWrite::of(&effect).places)),
            }
        }
        let mut keys = BTreeMap::new();
        for key in values.keys().chain(recents.keys()).copied().collect::<BTreeSet<_>>() {
            let dots = recents.remove(key).unwrap_or_default();
            keys.insert(key, RecordDelta::new(dots, values.remove(key).unwrap_or_default()));
        }
        let (clock, stable) = (clock_of_bytes(clock)?, clock_of_bytes(stable)?);
        Ok(State { table, stripe, clock, stable, unchanged: names, keys, strings, is_new })
    }
}

impl Txn<'_> {
    /// Settled strings that come to an empty stripe meet nothing, and nothing has to be remembered of them.
    fn take_strings(&mut self, state: &State<'_>) {
        for (_, effect) in &state.strings {
            if let (Mode::Merging, &Effect::PutString { key, value, deadline, item, .. }) =
                (&self.mode, effect)
            {
                let deadline = deadline.map_or(Deadline::None, Deadline::At);
                self.put_with_item(&self.keyspace.key(key), value.into(), item, deadline);
            }
        }
    }

    /// Merges the state of another region, or remembers what came of it.
    pub(super) fn join_state(&mut self, state: &State<'_>) {
        let crdt = self.keyspace.crdt().expect("a keyspace of several regions");
        let about = crdt.about(state.stripe.into());
        let (own, stable) = (crdt.clock_within(about), crdt.known().stable.within(about));
        let mut keys = crdt.keys(state.table, state.stripe.into());
        let here = keys.clock(&own);
        if here.includes(&state.clock) {
            return;
        }
        let stable = keys.stable(&stable);
        catch_up(crdt, &mut keys, None);
        let mut names: BTreeSet<Box<[u8]>> = keys.known.keys().map(Box::from).collect();
        drop(keys);
        let before = std::mem::replace(&mut self.table, state.table);
        self.note_invisible_merge(crdt, state.stripe.into());
        self.held(state.stripe).state().index.for_each(|pointer| {
            names.insert(Entry::from_pointer(pointer).key().into());
        });
        let is_divided = crdt.is_divided();
        // What everybody else knows may not have been seen here.
        let shard = crdt.shard_of(state.stripe.into()).into();
        let is_new = state.is_new && !here.includes_within(&state.stable, shard);
        let mut strings = BTreeMap::new();
        if is_new && names.is_empty() {
            self.take_strings(state);
        } else {
            let told = |effect| RecordDelta::new(DotMap::default(), KeyWrite::of(effect).places);
            strings.extend(state.strings.iter().map(|(key, effect)| (*key, told(effect))));
        }
        names.extend(state.keys.keys().chain(strings.keys()).map(|key| Box::from(*key)));
        names.retain(|name| !state.unchanged.contains(&**name));
        let gone = RecordDelta {
            delta: Delta { is_whole: true, ..Delta::default() },
            ..RecordDelta::default()
        };
        for name in &names {
            let told = state.keys.get(&**name).or_else(|| strings.get(&**name)).unwrap_or(&gone);
            let clocks = Clocks { own: &own, theirs: &state.clock };
            self.join_key(crdt, name, &told.delta, clocks, |dots, clocks, shown| {
                if is_new && dots.is_empty() && (shown.kind().is_none() || is_divided) {
                    dots.kept_until.clone_from(&told.kept_until);
                    return dots.begin(&told.delta, clocks.own);
                }
                if is_new {
                    dots.renew(&told.delta);
                }
                let mut delta = told.delta.clone();
                dots.align(&mut delta, (&stable, &state.stable), shown);
                let changes = dots.join(&delta, clocks, shown);
                dots.keep_until(&told.kept_until);
                changes
            });
            // The join made a cell for every element, including those that were stable all along.
            // Drop these now, or a large collection would take many times its size until the
            // transfer ends.
            let mut keys = crdt.keys(state.table, state.stripe.into());
            keys.known.update(name, |dots| dots.compact(&VersionVector::default()));
        }
        self.table = before;
        crdt.known().ahead.join(&state.clock, &state.stable);
        let mut keys = crdt.keys(state.table, state.stripe.into());
        // It is forgotten here as well now who wrote that; whoever is told has to know.
        keys.ahead.get_or_insert_default().join(&state.clock, &state.stable);
    }
}
