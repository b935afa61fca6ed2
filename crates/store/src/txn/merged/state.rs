//! State transfer: sends a region's whole state to a peer that was away for longer than the log is
//! retained.
//!
//! The state is sent stripe by stripe. Causally stable keys are the same everywhere, so only their
//! names are sent. Other keys are sent with their values and CRDT metadata, and a key that is not
//! named has been deleted. The receiver merges this with its own concurrent writes.
//!
//! Stripes are read at different times, so a received stripe is *ahead* of the region's version
//! vector. After the last stripe, the region advances to the version vector that the sender had at
//! the first, and log shipping resumes from there. A write to a key that is ahead logs its extra
//! causal context ([`Note::Seen`]), which other regions need to merge it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::{Dot, Hlc, Lsn, Shards, VersionVector};

use crate::catalog::Namespace;
use crate::crdt::effects::{KeyWrite, PlaceValue};
use crate::crdt::{
    Changes, Clocks, CrdtState, Delta, DotMap, Part, Place, ProvisionalWrite, StoredValue,
    clock_of_bytes, clock_to_bytes,
};
use crate::entry::Entry;
use crate::key::STRIPES;
use crate::keyspace::Keyspace;
use crate::record::codec::{TABLES, Table, put_bytes, take_bytes};
use crate::record::{DecodeError, Effect, Note};
use crate::txn::{Deadline, DetachedValue, Mode, Outcome, StripeId, Txn, Writer};

use super::catch_up;
use super::provisional::encode_unconfirmed;

impl Keyspace {
    /// Whether a state transfer is partly received. No snapshot may start until it completes.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        self.ahead() != VersionVector::default()
    }

    /// The partitions in which a state transfer has given some stripes records that others may
    /// lack, so that a reader could see a part of one. It shrinks with each progress report.
    #[inline]
    #[must_use]
    pub fn torn(&self) -> Shards {
        Shards::of_bits(self.crdt().map_or(0, |crdt| crdt.torn.load(SeqCst)))
    }

    /// The records that some stripes have from a state transfer, and others may lack.
    #[must_use]
    pub fn ahead(&self) -> VersionVector {
        self.crdt().map(CrdtState::ahead).unwrap_or_default()
    }

    /// The tables that have ever been written. The others need no transfer.
    pub fn tables(&self) -> impl Iterator<Item = Table> {
        (0..TABLES).filter(|&table| self.has_table(table))
    }
}

/// Appends a stripe's state to `out` as a [`Note::State`], and returns the LSN up to which it
/// includes all records. `is_new` means that the receiver lacks even the stable data. The caller
/// must ensure that no exclusive transaction runs concurrently.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn encode_stripe_state(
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
        let lsn = keyspace.sequencer().at_last_lsn(|lsn| lsn);
        let [stable, unchanged, effects] = [&[][..]; 3];
        Note::State { table, stripe, clock, stable, unchanged, effects, is_new }.encode(out);
        return lsn;
    }
    keyspace.fold_backlog(table, stripe);
    let held = keyspace.hold(table, stripe);
    let mut keys = crdt.keys(table, stripe.into());
    catch_up(crdt, &mut keys, None);
    let clock = keys.clock(&crdt.clock_within(about));
    let known_stable = crdt.known().stable.within(about);
    let stable = keys.stable(&known_stable);
    // The clock may show a write whose LSN is not yet published.
    let lsn = keyspace.sequencer().at_last_lsn(|lsn| lsn);
    // Removing part of a key leaves no trace except in the key's version.
    let stable_lsn = (!is_new).then(|| keyspace.reached_by(&known_stable, about)).flatten();
    let stable_lsn = stable_lsn.unwrap_or(Lsn::ZERO);
    held.state().index.for_each(|pointer| {
        let entry = Entry::from_pointer(pointer);
        match entry.version() < stable_lsn.0 && !keys.known.contains_key(entry.key()) {
            true => put_bytes(&mut unchanged, entry.key()),
            false => values.push((Box::<[u8]>::from(entry.key()), DetachedValue::of_entry(entry))),
        }
    });
    let is_here = |it: &ProvisionalWrite| (it.key.0, it.stripe()) == (table, stripe);
    let provisional = match crdt.provisional.is_listed(stripe) {
        true => crdt.provisional.writes(crdt.partition_of(stripe.into()).into(), is_here),
        false => Vec::new(),
    };
    encode_unconfirmed(&provisional, &mut effects);
    let mut has_stable_roots = false;
    for (key, dots) in keys.known.iter() {
        has_stable_roots = has_stable_roots || (is_new && dots.has_stable_roots());
        Note::Remembered { table, key, dots: &dots.to_bytes() }.encode(&mut effects);
    }
    if has_stable_roots {
        Note::Holds { clock: &clock_to_bytes(&keyspace.held_by_all(about)) }.encode(&mut effects);
    }
    drop((keys, held));
    // A newcomer that logged the lineages now would no longer count as one for other senders.
    if !provisional.is_empty() && !is_new {
        keyspace.catalog().encode_some(|namespace, _| namespace == Namespace::Primaries, out);
    }
    for (key, value) in &values {
        value.iter().for_each(|value| value.encode(table, key, &mut effects));
    }
    let (clock, stable) = (&clock_to_bytes(&clock)[..], &clock_to_bytes(&stable)[..]);
    let (unchanged, effects) = (&unchanged[..], &effects[..]);
    Note::State { table, stripe, clock, stable, unchanged, effects, is_new }.encode(out);
    lsn
}

/// The records whose dots may be missing from a [`Note::State`] for a new replica.
///
/// They are the sender's stable ones, and the roots that the writers of ordered values had
/// compacted. A replica compacts only what every other one knows to be acknowledged by all, so the
/// sender adds its own knowledge of that.
///
/// # Errors
///
/// The note is corrupt, or is no state.
pub fn compacted_before(note: &Note<'_>) -> Result<VersionVector, DecodeError> {
    let &Note::State { stable, mut effects, .. } = note else { return Err(DecodeError::NotAPut) };
    let mut compacted = clock_of_bytes(stable)?;
    while !effects.is_empty() {
        if let Effect::Note(Note::Holds { clock }) = Effect::decode(&mut effects)? {
            compacted.join(&clock_of_bytes(clock)?);
        }
    }
    Ok(compacted)
}

/// Merges another region's state of a stripe. The caller is inside the shared side of the exclusive
/// gate, and is the only thread that merges. This replica serves or imports the stripe.
///
/// # Errors
///
/// The state is corrupt or was written by a newer release. Nothing was changed.
///
/// # Panics
///
/// The keyspace is in single-leader mode, or the note is not a [`Note::State`].
pub fn merge_state(
    keyspace: &Keyspace,
    writer: &mut Writer,
    note: &Note<'_>,
) -> Result<Outcome, DecodeError> {
    let state = State::decode(note)?;
    let last = state.clock.ends().map(|end| end.stamp).max().unwrap_or(Hlc(0));
    let is_here = |key: &&[u8]| keyspace.key(key).stripe() == usize::from(state.stripe);
    let strings = state.strings.iter().map(|(key, _)| key);
    let partition = keyspace.shard_of(usize::from(state.stripe) % STRIPES);
    let is_its =
        |it: &ProvisionalWrite| is_here(&&*it.key.1) && it.part.dot.origin.shard() == partition;
    if usize::from(state.stripe) >= STRIPES
        || !state.keys.keys().chain(strings).all(is_here)
        || !state.provisional.iter().all(is_its)
    {
        return Err(DecodeError::NotAValue);
    }
    state.keys.values().try_for_each(|remote| remote.delta.check(last))?;
    debug_assert!(
        keyspace.holdings().is_none_or(|it| it.merges().has(partition)),
        "only a partition's replicas merge its state"
    );
    let mut stripes = vec![StripeId::new(state.table, state.stripe)];
    let mut txn = Txn::several(keyspace, writer, 0, &mut stripes);
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    txn.restore_before_state(crdt, &state);
    txn.mode = Mode::Merging;
    // Later local writes must get a higher timestamp.
    keyspace.sequencer().resume(Lsn::ZERO, last);
    crdt.expiry.on_late_merge(txn.begin(64).lsn, txn.writer.now_ms);
    note.encode(txn.writer.log.effects());
    txn.join_state(&state);
    Ok(txn.commit())
}

/// Completes a state transfer: advances this region's version vector to `clock`, which the sender
/// had at the first stripe.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn hold(keyspace: &Keyspace, writer: &mut Writer, clock: &VersionVector) -> Outcome {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.mode = Mode::Merging;
    // Advance before assigning the LSN, so that a snapshot that starts after this record covers
    // `clock`.
    crdt.known().hold(clock);
    txn.begin(64);
    Note::Holds { clock: &clock_to_bytes(clock) }.encode(txn.writer.log.effects());
    txn.commit()
}

/// A decoded [`Note::State`].
pub(super) struct State<'r> {
    table: Table,
    stripe: u16,
    clock: VersionVector,
    stable: VersionVector,
    unchanged: BTreeSet<&'r [u8]>,
    keys: BTreeMap<&'r [u8], RecordDelta>,
    /// Strings without CRDT metadata, which are usually most of the keys.
    strings: Vec<(&'r [u8], Effect<'r>)>,
    is_new: bool,
    /// The sender's provisional writes to the stripe.
    pub(super) provisional: Vec<ProvisionalWrite>,
}

/// The transferred state of one key.
#[derive(Default)]
struct RecordDelta {
    delta: Delta,
    kept_until: VersionVector,
}

impl RecordDelta {
    fn new(dots: DotMap, value: Vec<(Place, PlaceValue)>) -> RecordDelta {
        RecordDelta { delta: dots.whole(value), kept_until: dots.kept_until }
    }

    /// Merges it into a key's metadata, given the local and the sender's stable frontier.
    fn join_into(
        &self,
        dots: &mut DotMap,
        stable: (&VersionVector, &VersionVector),
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) -> Changes {
        let mut delta = self.delta.clone();
        dots.align(&mut delta, stable, shown);
        let changes = dots.join(&delta, clocks, shown);
        dots.keep_until(&self.kept_until);
        if !clocks.own.includes(&delta.expired) {
            // Only the sender knows what else its expiries have removed.
            dots.oldest_expired = Hlc(0);
        }
        changes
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
        let (mut dot_maps, mut values) = (BTreeMap::<_, DotMap>::new(), BTreeMap::new());
        let (mut strings, mut provisional) = (Vec::new(), Vec::new());
        while !effects.is_empty() {
            let effect = Effect::decode(&mut effects)?;
            if let Effect::Note(Note::Unconfirmed { writes, .. }) = effect {
                provisional = ProvisionalWrite::decode_all(writes)?;
                continue;
            }
            if let Effect::Note(Note::Holds { .. }) = effect {
                continue;
            }
            let (_, key) =
                effect.key().filter(|(of, _)| *of == table).ok_or(DecodeError::NotAPut)?;
            match effect {
                Effect::Note(Note::Remembered { dots, .. }) => {
                    dot_maps.insert(key, DotMap::of_bytes(dots)?);
                }
                // A key's metadata precedes its value.
                Effect::PutString { .. } if !dot_maps.contains_key(key) => {
                    strings.push((key, effect));
                }
                _ => drop(values.insert(key, KeyWrite::of(&effect).into_places().collect())),
            }
        }
        let mut keys = BTreeMap::new();
        for key in values.keys().chain(dot_maps.keys()).copied().collect::<BTreeSet<_>>() {
            let dots = dot_maps.remove(key).unwrap_or_default();
            keys.insert(key, RecordDelta::new(dots, values.remove(key).unwrap_or_default()));
        }
        let (clock, stable) = (clock_of_bytes(clock)?, clock_of_bytes(stable)?);
        keys.retain(|key, _| !names.contains(key));
        let unchanged = names;
        Ok(State { table, stripe, clock, stable, unchanged, keys, strings, is_new, provisional })
    }

    /// Whether a replica with the records `here` may not have seen the writes that are stable for
    /// all the others.
    fn is_new_to(&self, crdt: &CrdtState, here: &VersionVector) -> bool {
        let partition = Shards::from(crdt.partition_of(self.stripe.into()));
        // A writer may have compacted roots before the sender learns that anything is stable. Own
        // records are no sign of an earlier copy, except in a partition, whose drop forgets them.
        let is_own =
            |end: Dot| !crdt.is_divided() && end.origin.region() == crdt.own.origin().region();
        let is_first = || {
            self.stable.within(partition).ends().len() == 0
                && here.within(partition).ends().all(is_own)
        };
        self.is_new && (is_first() || !here.includes_within(&self.stable, partition))
    }

    /// The dots of a key's values and increments.
    pub(super) fn dots_of(&self, key: &[u8]) -> impl Iterator<Item = Dot> {
        let cells = self.keys.get(key).into_iter().flat_map(|it| it.delta.places.values());
        cells.flat_map(|cell| {
            let runs = cell.sums.iter().map(|run| Dot { stamp: run.last, ..run.first });
            cell.writes.iter().flatten().map(|write| write.dot).chain(runs)
        })
    }
}

impl Txn<'_> {
    /// Restores the renewed keys that have expired on the sender.
    fn restore_before_state(&mut self, crdt: &CrdtState, state: &State<'_>) {
        let about = crdt.about(state.stripe.into());
        let (own, stable) = (crdt.clock_within(about), crdt.known().stable.within(about));
        let stable = crdt.keys(state.table, state.stripe.into()).stable(&stable);
        self.table = state.table;
        for (name, theirs) in &state.keys {
            let (key, clocks) =
                (self.keyspace.key(name), Clocks { own: &own, theirs: &state.clock });
            self.restore_key(crdt, &key, &theirs.delta, clocks, |dots, clocks, shown| {
                theirs.join_into(dots, (&stable, &state.stable), clocks, shown)
            });
            self.keep_counter_deadline(crdt, &key, &theirs.delta, &state.clock);
        }
    }

    /// Fast path for an empty stripe: stable strings have nothing to conflict with, and need no
    /// metadata.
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

    /// Merges another region's state of a stripe. On replay, updates only the metadata.
    pub(super) fn join_state(&mut self, state: &State<'_>) {
        let crdt = self.keyspace.crdt().expect("a keyspace of several regions");
        let about = crdt.about(state.stripe.into());
        let (own, stable) = (crdt.clock_within(about), crdt.known().stable.within(about));
        let mut keys = crdt.keys(state.table, state.stripe.into());
        let here = keys.clock(&own);
        if here.includes(&state.clock) {
            return;
        }
        let lsn = self.stamp.map_or(Lsn::ZERO, |stamp| stamp.lsn);
        let local = |it: &ProvisionalWrite| Part { lsn, ..it.part }.write(it.name(), false);
        crdt.provisional.add(state.provisional.iter().map(local));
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
        let partition = Shards::from(crdt.partition_of(state.stripe.into()));
        let is_new = state.is_new_to(crdt, &here);
        let mut strings = BTreeMap::new();
        if is_new && names.is_empty() {
            self.take_strings(state);
        } else {
            let to_remote = |effect| {
                RecordDelta::new(DotMap::default(), KeyWrite::of(effect).into_places().collect())
            };
            strings.extend(state.strings.iter().map(|(key, effect)| (*key, to_remote(effect))));
        }
        names.extend(state.keys.keys().chain(strings.keys()).map(|key| Box::from(*key)));
        names.retain(|name| !state.unchanged.contains(&**name));
        let gone = RecordDelta {
            delta: Delta { is_whole: true, ..Delta::default() },
            ..RecordDelta::default()
        };
        for name in &names {
            let remote = state.keys.get(&**name).or_else(|| strings.get(&**name)).unwrap_or(&gone);
            let clocks = Clocks { own: &own, theirs: &state.clock };
            self.join_key(crdt, name, &remote.delta, clocks, |dots, clocks, shown| {
                if is_new && dots.is_empty() && (shown.kind().is_none() || is_divided) {
                    dots.kept_until.clone_from(&remote.kept_until);
                    return dots.begin(&remote.delta, clocks.own);
                }
                if is_new {
                    dots.renew(&remote.delta);
                }
                remote.join_into(dots, (&stable, &state.stable), clocks, shown)
            });
            // The join made a cell for every element, including those that were stable all along.
            // Drop these now, or a large collection would take many times its size until the
            // transfer ends.
            let mut keys = crdt.keys(state.table, state.stripe.into());
            keys.known.update(name, |dots| dots.compact(&VersionVector::default()));
        }
        self.table = before;
        crdt.known().ahead.join(&state.clock, &state.stable);
        // After `ahead`, from which it is derived again, and before the stripe is unlocked.
        crdt.torn.fetch_or(partition.bits(), SeqCst);
        let mut keys = crdt.keys(state.table, state.stripe.into());
        // This stripe now also lacks the metadata that the sender had dropped. A later transfer
        // from here must report that.
        keys.ahead.get_or_insert_default().join(&state.clock, &state.stable);
    }
}
