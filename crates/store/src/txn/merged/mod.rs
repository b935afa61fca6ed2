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
//! * Remote records are merged in causal order, by one thread.

pub(super) mod catalog;
mod claims;
mod conflict;
mod correct;
mod digest;
mod direct;
mod flush;
mod inspect;
mod lists;
mod local;
mod memory;
mod orphans;
mod patches;
mod pending;
mod plain;
mod prefetch;
mod prepared;
mod progress;
mod provisional;
mod repair;
mod replayed;
mod restore;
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
pub use conflict::set_handler;
pub use correct::{KeyRequest, KeyStates, Screened, keep_tainted, screen_state};
pub use digest::{
    Comparison, KeyDigest, compare, encode_stripe_digest, key_digests, stripe_digest,
};
pub use inspect::{InspectedKey, StripeLocked, ValueHash};
pub(super) use local::{Addition, Reach, Removal};
use local::{catch_up, note};
pub(super) use patches::LocalPatch;
pub(super) use pending::Pending;
pub use prefetch::prefetch_received;
pub(super) use prepared::Prepared;
pub(crate) use progress::keep;
pub use progress::{delete_unowned_keys, log_leadership_start, log_ownership, stand};
pub use provisional::{WriteOrder, log_confirmed, log_lineage};
pub use repair::KeySample;
pub(super) use staged::Staged;
use state::State;
pub use state::{encode_stripe_state, hold, merge_state};
use stored_value::Stored;

/// A record that is merged this long after it was written shows that the replica is catching up.
const LATE_MS: u64 = 1_000;

/// A record from another region.
#[derive(Clone, Copy, Debug)]
pub struct Foreign<'r> {
    /// Its unique id.
    pub dot: Dot,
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
    /// Compares the record's causal context with the state of `keyspace`.
    ///
    /// # Panics
    ///
    /// The keyspace is in single-leader mode.
    #[must_use]
    pub fn fit(&self, keyspace: &Keyspace) -> Fit {
        let crdt = keyspace.crdt().expect("a keyspace of several regions");
        let (known, partition) = (crdt.known(), self.dot.origin.shard());
        let is_here = |end: Dot| end == self.dot || end.stamp <= known.end(end.origin);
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
    merge_and_report(keyspace, writer, foreign, is_alone, &mut |_| {})
}

/// Like [`merge`], with the same errors. If the record is merged into keys, `report` is called once
/// the results are in the writer's log, and before another thread can change those keys.
pub fn merge_and_report(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign: &Foreign<'_>,
    is_alone: bool,
    report: &mut dyn FnMut(&Writer),
) -> Result<Merged, DecodeError> {
    let &Foreign { dot, effects, .. } = foreign;
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let (is_known, holdings) = {
        let known = crdt.known();
        (known.merged.covers(dot), known.holdings)
    };
    if is_known || effects.is_empty() {
        return Ok(Merged::Yes(Outcome::default()));
    }
    debug_assert!(foreign.fit(keyspace).is_ready, "records are merged in causal order");
    let partition = Shards::from(dot.origin.shard());
    if crdt.is_divided() && !holdings.merges().with(Shards::COMMON).includes(partition) {
        let is_kept = holdings.keeps.includes(partition);
        let outcome = is_kept.then(|| log_unapplied(keyspace, writer, foreign));
        return Ok(Merged::Yes(outcome.unwrap_or_default()));
    }
    let _authors = keyspace.observer().attribute(effects);
    let mut rest = effects;
    let first = Effect::decode(&mut rest)?;
    if provisional::is_void(keyspace, crdt, foreign, &first)? {
        crdt.provisional.on_voided();
        return Ok(Merged::Yes(log_unapplied(keyspace, writer, foreign)));
    }
    if !is_alone
        && let Some(outcome) = plain::take_over(keyspace, writer, foreign, (&first, rest), report)
            .or_else(|| direct::merge_directly(keyspace, writer, foreign, (first, rest), report))
    {
        return Ok(Merged::Yes(outcome));
    }
    if let Effect::Note(Note::Catalog { entries }) = first {
        return Ok(Merged::Yes(catalog::merge_record(keyspace, crdt, writer, foreign, entries)));
    }
    join_record(keyspace, writer, foreign, is_alone, report)
}

/// Merges a new record by the full join.
fn join_record(
    keyspace: &Keyspace,
    writer: &mut Writer,
    foreign @ &Foreign { dot, clock, effects }: &Foreign<'_>,
    is_alone: bool,
    report: &mut dyn FnMut(&Writer),
) -> Result<Merged, DecodeError> {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let partition = Shards::from(dot.origin.shard());
    let mut record_delta = RecordDelta::of(|_| dot, effects)?;
    record_delta.keys.values().try_for_each(|changes| changes.delta.check(dot.stamp))?;
    let mut own = crdt.clock_within(partition.with(Shards::COMMON));
    if record_delta.keys.values().any(|changes| !own.includes(&changes.seen)) {
        return Ok(Merged::TooEarly);
    }
    if record_delta.needs_alone() && !is_alone {
        return Ok(Merged::NeedsExclusive);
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
    txn.begin_merged(
        crdt,
        &Foreign { effects: completed.as_deref().unwrap_or(effects), ..*foreign },
    );
    txn.join_all(crdt, record_delta, partition, clocks);
    let outcome = txn.commit_and_report(report);
    writer.prepared = Prepared::default();
    Ok(Merged::Yes(outcome))
}

/// Logs a record only to pass it on: it is void, or a hint for a partition that is not stored here.
fn log_unapplied(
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
    txn.list_unapplied(crdt, dot, effects);
    txn.commit()
}

impl Txn<'_> {
    fn list_unapplied(&self, crdt: &CrdtState, dot: Dot, effects: &[u8]) {
        if crdt.holdings().is_none_or(|it| it.merges().has(dot.origin.shard())) {
            self.list_remote(crdt, dot, effects, false);
        }
    }

    fn commit_and_report(mut self, report: &mut dyn FnMut(&Writer)) -> Outcome {
        // Kept deadlines and the short form both need feature level 4.
        if self.keyspace.crdt().is_some_and(|crdt| crdt.expiry.writes_version_4()) {
            self.writer.log.shorten_merged();
        }
        self.finish_record();
        report(self.writer);
        self.commit()
    }

    /// Opens the local record for a remote one, starting with a copy of the original.
    fn begin_merged(&mut self, crdt: &CrdtState, &Foreign { dot, clock, effects }: &Foreign<'_>) {
        debug_assert!(self.stamp.is_none(), "the original is the first effect of its record");
        self.mode = Mode::Merging;
        // Later local writes must get a higher timestamp.
        self.keyspace.sequencer().resume(Lsn::ZERO, dot.stamp);
        // Advance before assigning the LSN, so that a snapshot that starts after this record covers
        // its dot.
        crdt.known().merged.advance(dot);
        let Stamp { lsn, hlc } = self.begin(2 * effects.len() + 64);
        debug_assert!(dot.stamp < hlc, "the order of timestamps extends causal order");
        if dot.stamp.millis() + LATE_MS < self.keyspace.sequencer().stamp_ms(self.writer.now_ms) {
            crdt.expiry.on_late_merge(lsn, self.writer.now_ms);
        }
        let Writer { clock: bytes, log, .. } = &mut *self.writer;
        bytes.clear();
        put_clock(bytes, clock);
        Note::Merged { dot, clock: bytes, effects }.encode(log.effects());
        self.list_remote(crdt, dot, effects, true);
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
            Effect::Note(Note::Merged { dot, clock, effects }) => {
                let clock = clock_of_bytes(clock)?;
                if !self.replay_plain_remote(crdt, dot, &clock, effects)?
                    && !self.replay_directly(crdt, &Foreign { dot, clock: &clock, effects })
                {
                    let record_delta = RecordDelta::of(|_| dot, effects)?;
                    let clocks = Clocks { own: &crdt.clock(), theirs: &clock };
                    self.join_all(crdt, record_delta, dot.origin.shard().into(), clocks);
                }
                crdt.known().merged.advance(dot);
                self.list_remote(crdt, dot, effects, true);
            }
            Effect::Note(Note::Kept { dot, effects, .. }) => {
                crdt.known().merged.advance(dot);
                self.list_unapplied(crdt, dot, effects);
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
        crdt.expiry.write_version_4_if(|| delta.keeps_deadlines());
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
