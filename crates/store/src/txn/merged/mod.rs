//! Transactions in multi-leader and leaderless modes: merges remote records. The module `local`
//! handles local writes.
//!
//! A remote record changes the visible value through the same mutators as a command. The resulting
//! effects are logged, so followers and recovery need not merge. They are preceded by the original
//! record ([`Note::Merged`]), for readers that need its causal context.
//!
//! Invariants:
//!
//! * A key and its CRDT metadata change under the same stripe lock.
//! * Remote records are merged in causal order, by one thread at a time in each partition. A record
//!   of the common partition, on which all others depend, is merged alone.
//! * A record that spans partitions is merged under one set of locks, and as one local record.

mod basis;
pub(super) mod catalog;
mod claims;
mod conflict;
mod correct;
mod defer;
mod difference;
mod direct;
mod flush;
mod forecast;
mod inspect;
mod lists;
mod local;
mod memory;
mod order;
mod orphans;
mod patches;
mod pending;
mod pieces;
mod plan;
mod prepared;
mod progress;
mod provisional;
mod purge;
mod received;
mod repair;
mod replayed;
mod restore;
mod sample;
mod screen;
mod sketch;
mod staged;
mod state;
mod stored_value;
mod strings;
#[cfg(test)]
mod tests;

use trefoil_clock::{Dot, Hlc, Lsn, ShardId, Shards, VersionVector};

use crate::crdt::effects::{KeyDelta, RecordDelta};
use crate::crdt::{
    Changes, Clocks, CrdtState, Delta, DotMap, RegionProgress, clock_of_bytes, clock_to_bytes,
    put_clock,
};
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{DecodeError, Effect, Note, Stamp};

use super::{Mode, Outcome, StripeId, Txn, Writer};
pub(super) use claims::{LocalClaim, RECORD_CLAIMS_MAX};
pub use conflict::{SiblingGroup, set_handler};
pub use correct::{KeyRequest, KeyStates, keep_tainted};
use defer::{SLICE_WRITES, catch_up, fold_slice};
pub use inspect::{InspectedKey, StripeLocked, ValueHash};
pub(super) use local::{Addition, Reach, Removal};
pub(super) use patches::LocalPatch;
pub(super) use pending::Pending;
pub use pieces::{IncomingValues, Piece};
use plan::{Plan, Plans};
pub(super) use prepared::Prepared;
pub(crate) use progress::keep;
pub use progress::{delete_unowned_keys, log_leadership_start, log_ownership, stand};
pub use provisional::{Admission, WriteOrder, log_confirmed, log_fence, log_lineages};
pub use purge::{PURGE_VISITS_MAX, PurgeCursor, PurgeStep, purge_tombstones};
pub use received::{Received, ReceivedNotes};
pub use repair::KeySample;
pub use sample::OutgoingSample;
pub use screen::ProvisionalStripe;
pub(super) use staged::Staged;
use state::State;
pub use state::{compacted_before, encode_stripe_state, hold, merge_state};
use stored_value::Stored;

/// A record that is merged this long after it was written shows that the replica is catching up.
const LATE_MS: u64 = 1_000;

/// A record from another region.
#[derive(Clone, Copy, Debug)]
pub struct Foreign<'r> {
    /// Its unique id.
    pub dot: Dot,
    /// The later partitions that it spans. It has a dot with the same timestamp in each.
    pub others: Shards,
    /// Its origin's version vector, including this record.
    pub clock: &'r VersionVector,
    /// Its effects, as encoded in its origin's log.
    pub effects: &'r [u8],
}

/// How a remote record relates to the local state.
#[derive(Clone, Copy, Debug)]
pub struct Fit {
    /// The timestamp of the last record that this region has from the same origin.
    pub held_to: Hlc,
    /// Its writer had seen all records of the partition that every replica is known to have.
    pub knows_held: bool,
    /// All its causal dependencies are present.
    pub is_ready: bool,
    /// This node only keeps the record's partition for hinted handoff.
    pub is_only_kept: bool,
}

impl Foreign<'_> {
    /// All its partitions.
    #[inline]
    #[must_use]
    pub fn partitions(&self) -> Shards {
        self.others.with(self.dot.origin.shard().into())
    }

    /// Its dot in the partition of a stripe that it writes.
    #[inline]
    fn dot_at(&self, crdt: &CrdtState, stripe: impl FnOnce() -> usize) -> Dot {
        match self.others.is_empty() {
            true => self.dot,
            false => self.dot.in_shard(crdt.partition_of(stripe())),
        }
    }

    fn delta(&self, keyspace: &Keyspace, crdt: &CrdtState) -> Result<RecordDelta, DecodeError> {
        RecordDelta::of(|key| self.dot_at(crdt, || keyspace.key(key).stripe()), self.effects)
    }

    /// Compares the record's causal context with the state of `keyspace`. Only
    /// [`Fit::is_ready`] covers the `others`.
    ///
    /// # Panics
    ///
    /// The keyspace is in single-leader mode.
    #[must_use]
    pub fn fit(&self, keyspace: &Keyspace) -> Fit {
        let crdt = keyspace.crdt().expect("a keyspace of several regions");
        let (known, partition) = (crdt.known(), self.dot.origin.shard());
        let is_own = |end: Dot| {
            self.partitions().has(end.origin.shard()) && end.in_shard(partition) == self.dot
        };
        let is_here = |end: Dot| end.stamp <= known.end(end.origin) || is_own(end);
        Fit {
            held_to: known.end(self.dot.origin),
            knows_held: self.clock.includes_within(&known.held, partition.into()),
            is_ready: self.clock.ends().all(is_here),
            is_only_kept: crdt.is_divided() && known.holdings.keeps.has(partition),
        }
    }
}

/// The result of merging a remote record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merged {
    /// The record is merged, by this call or an earlier one.
    Yes(Outcome),
    /// Nothing was done: the record needs the exclusive gate.
    NeedsExclusive,
    /// Nothing was done: a causal dependency is missing.
    TooEarly,
    /// Nothing was done: the result of an edited string has to come by state transfer.
    NeedsState,
    /// The record was not merged: a slice of the work that it needs was done, and it needs more.
    Later,
}

/// How [`merge_received`] treats a record.
#[derive(Clone, Copy, Default)]
pub struct MergeOptions<'c> {
    /// The caller holds the exclusive gate.
    pub is_alone: bool,
    /// The caller has just merged its origin's previous record in its partition, so this one is new
    /// and belongs here.
    pub continues_run: bool,
    /// The result may be [`Merged::Later`].
    pub may_pause: bool,
    /// The encoding of [`Foreign::clock`], if the caller has it.
    pub context: Option<&'c [u8]>,
    /// What becomes of a provisional record.
    pub admission: Admission,
}

/// Merges a remote record into the keyspace. The caller is inside the shared side of the exclusive
/// gate, or holds the gate if `is_alone` is set. It has checked [`Fit::is_ready`].
///
/// # Errors
///
/// The record is corrupt or was written by a newer release. Nothing was changed.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn merge(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign: &Foreign<'_>,
    is_alone: bool,
) -> Result<Merged, DecodeError> {
    merge_as(keyspace, writer, foreign, &MergeOptions { is_alone, ..MergeOptions::default() })
}

fn merge_as(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign: &Foreign<'_>,
    options: &MergeOptions<'_>,
) -> Result<Merged, DecodeError> {
    let mut plans = Plans::default();
    let plan = plans.add(keyspace, foreign.dot.stamp, foreign.effects).map(|id| plans.get(&id));
    merge_planned(keyspace, writer, (foreign, plan.as_ref()), options, &mut |_| {})
}

/// Like [`merge`], with the same errors, for the record of the note `received`. If the record is
/// merged into keys, `report` is called once the results are in the writer's log, and before
/// another thread can change those keys.
#[inline]
pub fn merge_received(
    keyspace: &Keyspace,
    writer: &mut Writer,
    (foreign, received): (&Foreign<'_>, &Received<'_>),
    options: &MergeOptions<'_>,
    report: &mut dyn FnMut(&Writer),
) -> Result<Merged, DecodeError> {
    merge_planned(keyspace, writer, (foreign, received.plan.as_ref()), options, report)
}

fn merge_planned(
    keyspace: &Keyspace,
    writer: &mut Writer,
    (foreign, plan): (&Foreign<'_>, Option<&Plan<'_>>),
    options: &MergeOptions<'_>,
    report: &mut dyn FnMut(&Writer),
) -> Result<Merged, DecodeError> {
    let &Foreign { dot, effects, .. } = foreign;
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    if !options.continues_run || cfg!(debug_assertions) {
        let known = crdt.known();
        let (is_known, holdings) = (known.merged.covers(dot), known.holdings);
        drop(known);
        let partition = foreign.partitions();
        let is_stored =
            !crdt.is_divided() || holdings.merges().with(Shards::COMMON).includes(partition);
        debug_assert!(!options.continues_run || is_stored && !is_known, "a run has new records");
        if is_known || effects.is_empty() {
            return Ok(Merged::Yes(Outcome::default()));
        }
        debug_assert!(foreign.fit(keyspace).is_ready, "records are merged in causal order");
        if !is_stored {
            let is_kept = holdings.keeps.includes(partition);
            let outcome = is_kept.then(|| log_unapplied(keyspace, writer, foreign));
            return Ok(Merged::Yes(outcome.unwrap_or_default()));
        }
    }
    let _authors = keyspace.observer().attribute(effects);
    if options.admission == Admission::Void && !provisional::has_flush(effects)? {
        crdt.provisional.on_voided();
        return Ok(Merged::Yes(log_unapplied(keyspace, writer, foreign)));
    }
    if let Some(plan) = plan.filter(|_| !options.is_alone)
        && let Some(merged) =
            direct::merge_directly(keyspace, writer, foreign, (plan, options), report)
    {
        return Ok(merged);
    }
    if let Effect::Note(Note::Catalog { entries }) = Effect::decode(&mut &effects[..])? {
        return Ok(Merged::Yes(catalog::merge_record(keyspace, crdt, writer, foreign, entries)));
    }
    join_record(keyspace, writer, foreign, options, report)
}

/// Merges a new record by the full join.
#[inline(never)]
fn join_record(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign @ &Foreign { dot, clock, effects, .. }: &Foreign<'_>,
    options @ &MergeOptions { is_alone, may_pause, .. }: &MergeOptions<'_>,
    report: &mut dyn FnMut(&Writer),
) -> Result<Merged, DecodeError> {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let partition = foreign.partitions();
    let mut record_delta = foreign.delta(keyspace, crdt)?;
    record_delta.keys.values().try_for_each(|changes| changes.delta.check(dot.stamp))?;
    let mut own = crdt.clock_within(partition.with(Shards::COMMON));
    if record_delta.keys.values().any(|changes| !own.includes(&changes.seen)) {
        return Ok(Merged::TooEarly);
    }
    if record_delta.needs_alone() && !is_alone {
        return Ok(Merged::NeedsExclusive);
    }
    for (table, key) in record_delta.keys.keys().filter(|_| may_pause && !is_alone) {
        let mut keys = crdt.keys(*table, keyspace.key(key).stripe());
        if keys.has_backlog(key, SLICE_WRITES) {
            fold_slice(crdt, &mut keys);
            return Ok(Merged::Later);
        }
    }
    let stripe_of = |(table, key): &(Table, Box<[u8]>)| {
        StripeId::new(*table, keyspace.key(key).stripe() as u16)
    };
    writer.prepared = Prepared::of(&record_delta);
    let mut txn = match is_alone {
        true => Txn::exclusive(keyspace, writer, 0),
        false => {
            let mut stripes: Vec<StripeId> = record_delta.keys.keys().map(stripe_of).collect();
            Txn::several(keyspace, writer, 0, &mut stripes)
        }
    };
    if !txn.writer.prepared.is_empty() {
        // Local writes have continued during the parsing.
        own = crdt.clock_within(partition.with(Shards::COMMON));
    }
    let clocks = Clocks { own: &own, theirs: clock };
    let Some(notes) = txn.rebuild_edits(crdt, &mut record_delta, clocks) else {
        txn.writer.prepared = Prepared::default();
        return Ok(Merged::NeedsState);
    };
    let completed = (!notes.is_empty()).then(|| [effects, &notes].concat());
    let may_withdraw = !clock.includes_within(&crdt.known().restored, partition);
    txn.restore_before(crdt, &record_delta, clocks, may_withdraw);
    let effects = completed.as_deref().unwrap_or(effects);
    txn.begin_merged(crdt, &Foreign { effects, ..*foreign }, options);
    txn.join_all(crdt, record_delta, partition, clocks);
    txn.writer.log.shorten_merged();
    let outcome = txn.finish_and_report(report);
    drop(txn);
    writer.prepared = Prepared::default();
    Ok(Merged::Yes(outcome))
}

/// Logs a record only to pass it on: it is void, or a hint for a partition that is not stored here.
#[inline(never)]
fn log_unapplied(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign @ &Foreign { dot, others, clock, effects }: &Foreign<'_>,
) -> Outcome {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let mut txn = Txn::several(keyspace, writer, 0, &mut Vec::new());
    txn.mode = Mode::Merging;
    keyspace.sequencer().resume(Lsn::ZERO, dot.stamp);
    crdt.known().add_merged(dot, others);
    txn.begin(effects.len() + 64);
    Note::Kept { dot, others, clock: &clock_to_bytes(clock), effects }
        .encode(txn.writer.log.effects());
    txn.list_remote(crdt, foreign, Admission::Void);
    txn.commit()
}

impl Txn<'_> {
    #[inline]
    fn finish_and_report(&mut self, report: &mut dyn FnMut(&Writer)) -> Outcome {
        self.finish_record();
        report(self.writer);
        self.outcome()
    }

    /// Opens the local record for a remote one, starting with a copy of the original.
    fn begin_merged(
        &mut self,
        crdt: &CrdtState,
        foreign @ &Foreign { dot, others, clock, effects }: &Foreign<'_>,
        &MergeOptions { context, admission, .. }: &MergeOptions<'_>,
    ) {
        debug_assert!(self.stamp.is_none(), "the original is the first effect of its record");
        self.mode = Mode::Merging;
        let stamp @ Stamp { lsn, hlc } =
            crdt.number_merged(self.keyspace.sequencer(), dot, others, self.writer.now_ms);
        self.open_record(stamp, 2 * effects.len() + 64);
        debug_assert!(dot.stamp < hlc, "the order of timestamps extends causal order");
        if dot.stamp.millis() + LATE_MS < self.keyspace.sequencer().stamp_ms(self.writer.now_ms) {
            crdt.expiry.on_late_merge(lsn, self.writer.now_ms);
        }
        let Writer { scratch, log, .. } = &mut *self.writer;
        debug_assert!(context.is_none_or(|it| it == clock_to_bytes(clock)), "it encodes the clock");
        let clock = context.unwrap_or_else(|| {
            scratch.clear();
            put_clock(scratch, clock);
            scratch
        });
        match others.is_empty() {
            true => Note::encode_merged(log.effects(), dot, clock, effects),
            false => Note::Merged { dot, others, clock, effects }.encode(log.effects()),
        }
        // A void record gets here only if it has a flush, and then it lists no key.
        self.list_remote(crdt, foreign, admission);
    }

    /// Updates the CRDT metadata for a record that is about to be replayed, as the region's leader
    /// did.
    ///
    /// # Errors
    ///
    /// The record is corrupt. The metadata is unchanged.
    pub(crate) fn remember(&mut self, effects: &[u8]) -> Result<(), DecodeError> {
        let (Some(crdt), Some(stamp)) = (self.keyspace.crdt(), self.stamp) else {
            return Ok(());
        };
        if effects.is_empty() {
            return Ok(());
        }
        self.list_replayed(crdt, effects)?;
        let mut rest = effects;
        match Effect::decode(&mut rest)? {
            Effect::Note(note @ Note::Progress { .. }) => {
                crdt.record_progress(Some(stamp.lsn), &RegionProgress::decode(&note)?);
                crdt.compact();
            }
            Effect::Note(Note::Merged { dot, others, clock, effects }) => {
                let foreign = Foreign { dot, others, clock: &clock_of_bytes(clock)?, effects };
                if !self.replay_remote(crdt, &foreign) {
                    let record_delta = foreign.delta(self.keyspace, crdt)?;
                    let clocks = Clocks { own: &crdt.clock(), theirs: foreign.clock };
                    self.join_all(crdt, record_delta, foreign.partitions(), clocks);
                }
                crdt.known().add_merged(dot, others);
                self.list_remote(crdt, &foreign, Admission::Provisional);
            }
            Effect::Note(Note::Kept { dot, others, effects, .. }) => {
                crdt.known().add_merged(dot, others);
                let clock = &VersionVector::default();
                self.list_remote(crdt, &Foreign { dot, others, clock, effects }, Admission::Void);
            }
            Effect::Note(note @ Note::State { .. }) => self.join_state(&State::decode(&note)?),
            Effect::Note(Note::Holds { clock }) => crdt.known().hold(&clock_of_bytes(clock)?),
            Effect::Note(note @ Note::Handler { .. }) => {
                crdt.name(stamp.hlc, ShardId(0));
                crdt.install_handler(&note);
            }
            Effect::Note(Note::Catalog { .. }) => _ = crdt.name(stamp.hlc, ShardId(0)),
            // The effects that follow are local cleanup, not replicated writes.
            Effect::Note(Note::Spans { shards: partitions }) if partitions.is_empty() => {
                self.remember_unreplicated(crdt, rest)?;
            }
            _ if self.replay_plain_local(crdt, stamp.hlc, effects)? => {}
            _ if self.replay_local(crdt, stamp.hlc, effects) => {}
            effect => {
                let own = crdt.clock();
                let name = |partition| crdt.name(stamp.hlc, partition);
                match effect {
                    Effect::Note(Note::Spans { shards: partitions }) => {
                        partitions.iter().for_each(|it| _ = name(it));
                    }
                    Effect::Note(Note::Begins { .. } | Note::Ownership { .. }) => {
                        _ = name(ShardId(0));
                    }
                    _ if !crdt.is_divided() => _ = name(ShardId(0)),
                    _ => {}
                }
                let partition_of = |key: &[u8]| crdt.partition_of(self.keyspace.key(key).stripe());
                let record_delta = RecordDelta::of(|key| name(partition_of(key)), effects)?;
                let clocks = Clocks { own: &own, theirs: &crdt.clock() };
                self.join_all(crdt, record_delta, Shards::ALL, clocks);
            }
        }
        Ok(())
    }

    /// Merges a record's changes to `partitions`.
    fn join_all(
        &mut self,
        crdt: &CrdtState,
        record_delta: RecordDelta,
        partitions: Shards,
        clocks: Clocks<'_>,
    ) {
        let table = self.table;
        for &table in &record_delta.flushed {
            self.join_flush(crdt, table, partitions, &record_delta, clocks);
        }
        for ((table, key), KeyDelta { delta, seen, claims, edits, .. }) in record_delta.keys {
            self.table = table;
            if let Some(edits) = edits {
                self.apply_edits(crdt, &key, &edits);
            }
            let mut theirs = clocks.theirs;
            let mut with = VersionVector::default();
            if seen != with {
                with = seen;
                with.join(theirs);
                theirs = &with;
            }
            self.join(crdt, &key, delta, Clocks { theirs, ..clocks });
            self.join_claims(crdt, &key, claims, theirs);
        }
        self.table = table;
        if let Some(handler) = &record_delta.handler
            && let Ok(Effect::Note(note)) = Effect::decode(&mut &handler[..])
            && crdt.install_handler(&note)
            && matches!(self.mode, Mode::Merging)
        {
            self.show_contested(crdt);
        }
    }

    /// Merges the delta of one key in the selected table.
    fn join(&mut self, crdt: &CrdtState, bytes: &[u8], mut delta: Delta, clocks: Clocks<'_>) {
        let (own, theirs);
        let clocks = match crdt.is_divided() {
            false => clocks,
            // Keep other partitions' version vector entries out of this key's metadata.
            true => {
                let about = crdt.about(self.keyspace.key(bytes).stripe());
                own = clocks.own.within(about);
                theirs = clocks.theirs.within(about);
                Clocks { own: &own, theirs: &theirs }
            }
        };
        let places = delta.take_places();
        self.join_key(crdt, bytes, &delta, clocks, |dots, clocks, shown| match places {
            Some(places) => dots.join_taken((&delta, places), clocks, shown),
            None => dots.join(&delta, clocks, shown),
        });
    }

    /// Like `join`, but the closure performs the merge into the key's metadata.
    fn join_key(
        &mut self,
        crdt: &CrdtState,
        bytes: &[u8],
        delta: &Delta,
        clocks: Clocks<'_>,
        join_dots: impl FnOnce(&mut DotMap, Clocks<'_>, &Stored<'_>) -> Changes,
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
        if let Some((_, entry)) = found.filter(|_| clocks.theirs.includes(&dots.expired)) {
            self.note_expiry_deadline(&key, entry);
        }
        self.keep_siblings(crdt, &key, &dots, |dot| clocks.theirs.covers(dot));
        let changes = self.noting_conflicts((bytes, delta), clocks, &mut dots, |dots| {
            join_dots(dots, clocks, &Stored::new(found, self.keyspace.hasher()))
        });
        if matches!(self.mode, Mode::Merging) {
            let version = |found: Option<(_, Entry)>| found.map(|(_, entry)| entry.version());
            let before = version(found);
            let is_new = |dot| dot != Dot::STABLE && !clocks.own.covers(dot);
            self.show_noting_orphans(&key, (&changes, &dots), delta.places.keys(), is_new);
            if version(self.look_up(&key)) == before {
                self.note_invisible_merge(crdt, key.stripe());
            }
        }
        if !dots.is_empty() {
            crdt.keys(self.table, key.stripe()).known.put(bytes, dots);
        }
    }
}
