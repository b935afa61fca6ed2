//! Writes the records that restore a renewed key, or withdraw a restore; see
//! [`crate::crdt::restore`].
//!
//! Such a record precedes the merge that makes it necessary, under the same locks. The key is then
//! never missing here, and a crash between the two records loses nothing.

use trefoil_clock::{Dot, Origin, VersionVector};

use crate::crdt::effects::{KeyDelta, KeyWrite, PlaceValue, RecordDelta};
use crate::crdt::restore::Restore;
use crate::crdt::{Changes, Clocks, CrdtState, Delta, DotMap, Place, clock_to_bytes};
use crate::entry::Entry;
use crate::key::Key;
use crate::record::{Effect, Note};
use crate::txn::{DetachedValue, Mode, Txn};

use super::catch_up;
use super::stored_value::{Stored, folded};

impl Txn<'_> {
    /// Restores and withdraws what is needed before a remote record is merged. `may_withdraw` is
    /// false if its writer had seen all of this replica's restores.
    pub(super) fn restore_before(
        &mut self,
        crdt: &CrdtState,
        record: &RecordDelta,
        clocks: Clocks<'_>,
        may_withdraw: bool,
    ) {
        for ((table, key), KeyDelta { delta, seen, replaces, is_purge, .. }) in &record.keys {
            if !may_withdraw && !delta.is_whole && clocks.own.includes(&delta.expired) {
                continue;
            }
            self.table = *table;
            let key = self.keyspace.key(key);
            let about = crdt.about(key.stripe());
            let mut theirs = clocks.theirs.within(about);
            theirs.join(seen);
            let clocks = Clocks { own: &clocks.own.within(about), theirs: &theirs };
            // A purge removes nothing that a client has written, so no copy has to go with it.
            if may_withdraw && !is_purge {
                let plan = self
                    .with_dots(crdt, &key, |dots| dots.plan_withdrawal(delta, *replaces, &theirs));
                self.log_restore(crdt, &key, plan.unwrap_or_default());
                self.recount(crdt, &key, delta, clocks);
            }
            self.restore_key(crdt, &key, delta, clocks, |dots, clocks, shown| {
                dots.join(delta, clocks, shown)
            });
            self.keep_counter_deadline(crdt, &key, delta, &theirs);
        }
    }

    /// Copies counters again if `delta` is a concurrent restore; see [`DotMap::plan_recount`].
    fn recount(&mut self, crdt: &CrdtState, key: &Key<'_>, delta: &Delta, clocks: Clocks<'_>) {
        let writes = delta.places.values().flat_map(|cell| cell.writes.iter().flatten());
        let copies = writes.filter(|write| write.is_restored);
        let Some(copied_at) = copies.map(|write| write.dot.stamp).max() else { return };
        let origin = origin_of(crdt, key);
        let plan = self.with_dots(crdt, key, |dots| {
            dots.plan_recount(delta, clocks, origin, |place, lost| folded(place, lost, None))
        });
        self.keyspace.sequencer().observe(copied_at);
        self.log_restore(crdt, key, plan.unwrap_or_default());
    }

    /// Logs the deadline of a counter if `delta` would leave an increment without it. Such an
    /// increment came between a rate limiter's first INCR and its EXPIRE, so it kept no deadline.
    pub(super) fn keep_counter_deadline(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        delta: &Delta,
        theirs: &VersionVector,
    ) {
        if let Some((_, entry)) = self.look_up(key).filter(|(_, entry)| entry.is_string())
            && let Some(deadline_ms) = entry.deadline()
            && self.with_dots(crdt, key, |it| it.would_strand_increment(delta, theirs))
                == Some(true)
        {
            self.log_restore(crdt, key, Restore::of_deadline(deadline_ms));
        }
    }

    /// Restores whatever `join` would remove from a key that outlasts the expiry in `delta`.
    pub(super) fn restore_key(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        delta: &Delta,
        clocks: Clocks<'_>,
        join: impl Fn(&mut DotMap, Clocks<'_>, &Stored<'_>) -> Changes,
    ) {
        if clocks.own.includes(&delta.expired) {
            return;
        }
        let own = crdt.keys(self.table, key.stripe()).clock(clocks.own);
        let (clocks, now_ms) = (Clocks { own: &own, ..clocks }, self.writer.now_ms);
        let lead_ms = self.keyspace.sequencer().stamp_ms(now_ms) - now_ms;
        let origin = origin_of(crdt, key);
        loop {
            let renewed = |dots: &DotMap| {
                Some((dots.outlasts(delta, clocks, origin, now_ms, lead_ms)?, dots.clone()))
            };
            let Some((expired, dots)) = self.with_dots(crdt, key, renewed).flatten() else {
                return;
            };
            let Some(found) = self.look_up(key) else { return };
            let mut after = dots.clone();
            join(&mut after, clocks, &Stored::new(Some(found), self.keyspace.hasher()));
            let plan =
                dots.plan_restore(&after, places_of(found.1), expired, origin, |place, lost| {
                    let chosen = crdt.handler().held(key.bytes(), place, &dots);
                    folded(place, lost, chosen.as_deref())
                });
            if !self.log_restore(crdt, key, plan) {
                return;
            }
        }
    }

    /// Locks a key and reads its metadata, if it has any.
    pub(super) fn with_dots<T>(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        read: impl FnOnce(&DotMap) -> T,
    ) -> Option<T> {
        self.held(key.stripe() as u16);
        let mut keys = crdt.keys(self.table, key.stripe());
        catch_up(crdt, &mut keys, Some(key.bytes()));
        keys.known.get(key.bytes()).map(|dots| read(&dots))
    }

    /// Applies and logs a plan as a complete local record. Returns whether it wrote one.
    fn log_restore(&mut self, crdt: &CrdtState, key: &Key<'_>, plan: Restore) -> bool {
        let (table, bytes, stripe) = (self.table, key.bytes(), key.stripe());
        if plan.is_empty() || !self.keyspace.serves(stripe as u16) {
            return false;
        }
        // A restore builds on its own key alone. Unless that has a provisional write, the renewal
        // stands, and voiding the restore with another key of the stripe would lose the value.
        let is_listed = || crdt.provisional.has_key(crdt.partition_of(stripe), (table, bytes));
        let stands = !plan.is_withdrawal() && !is_listed();
        self.log_own_delta(crdt, key, stands, |dot, notes| {
            if let Some(deadline_ms) = plan.deadline_ms {
                Note::Deadline { table, key: bytes, deadline_ms }.encode(notes);
            }
            Note::Restored { table, key: bytes, cells: &plan.encode(dot) }.encode(notes);
            crdt.known().restored.advance(dot);
        });
        true
    }

    /// Writes a complete local record that consists of the notes from `encode`, and merges them as
    /// the other replicas will. If it `stands`, no change of primary voids it.
    pub(super) fn log_own_delta(
        &mut self,
        crdt: &CrdtState,
        key: &Key<'_>,
        stands: bool,
        encode: impl FnOnce(Dot, &mut Vec<u8>),
    ) {
        let (table, bytes, stripe) = (self.table, key.bytes(), key.stripe());
        let about = crdt.about(stripe);
        let own = crdt.clock_within(about);
        let lacks_majority = self.writer.lacks_majority;
        self.writer.lacks_majority |= stands;
        let dot = crdt.name(self.begin(64).hlc, crdt.partition_of(stripe));
        self.writer.lacks_majority = lacks_majority;
        self.list_local(crdt, dot, self.stripe_of(bytes), (table, bytes));
        let ahead = crdt.keys(table, stripe).ahead.as_ref().map(|it| it.clock.clone());
        let mut notes = Vec::new();
        if let Some(ahead) = &ahead {
            Note::Seen { table, key: bytes, clock: &clock_to_bytes(ahead) }.encode(&mut notes);
        }
        encode(dot, &mut notes);
        self.writer.log.effects().extend_from_slice(&notes);

        let record = RecordDelta::of(|_| dot, &notes).expect("this node encoded the bytes");
        let mut theirs = crdt.clock_within(about);
        ahead.iter().for_each(|ahead| theirs.join(ahead));
        self.mode = Mode::Merging;
        for KeyDelta { delta, .. } in record.keys.values() {
            let clocks = Clocks { own: &own, theirs: &theirs };
            let mut writes = delta.places.values().flat_map(|it| it.writes.iter().flatten());
            let has_copies = writes.any(|write| write.dot == dot);
            self.join_key(crdt, bytes, delta, clocks, |dots, clocks, shown| {
                let mut changes = dots.join(delta, clocks, shown);
                // Copies equal the values that they replace, so nothing has to be stored again.
                changes.places.retain(|_| changes.clears || !has_copies);
                changes
            });
        }
        self.finish_record();
        self.mode = Mode::Serving;
        self.stamp = None;
    }
}

/// The origin of this replica's writes to a key.
pub(super) fn origin_of(crdt: &CrdtState, key: &Key<'_>) -> Origin {
    crdt.own.origin().in_shard(crdt.partition_of(key.stripe()))
}

/// Lists the places of a stored value.
fn places_of(entry: Entry) -> Vec<(Place, PlaceValue)> {
    let mut encoded = Vec::new();
    DetachedValue::of_entry(entry).inspect(|value| value.encode(0, b"", &mut encoded));
    Effect::decode(&mut &encoded[..])
        .map_or_else(|_| Vec::new(), |put| KeyWrite::of(&put).into_places().collect())
}
