//! Answers a [`Request`] from this node's log and data.

mod copies;
mod keys;
mod undone;

use std::collections::BTreeMap;

use trefoil_clock::{Lsn, Origin, Shards, VersionVector};
use trefoil_commands::changes::{Described, Detail, Operation, describe};
use trefoil_commands::glob_match;
use trefoil_log::Disk;
use trefoil_store::catalog::Namespace;
use trefoil_store::internal_keys::is_internal_key;
use trefoil_store::record::codec::Table;
use trefoil_store::record::{CatalogEntries, Cause, Effect, EventNames, Note, Stamp};
use trefoil_store::slot::{SLOTS, slot_of};

use super::events::Events;
use super::position::{
    await_commit, committed, flushed_slots, locate, move_to_end, not_served, time_at_end,
};
use super::records::Records;
use super::targets::{Targets, checkpoint_slot, writes_stream_in};
use super::{Databases, Encoded, FeedError, Fetched, Query, Reading, Request, causal, migration};
use crate::Replica;
use crate::feed::change_slots::{Part, RecordTime, fold_id};
use crate::single_leader::slots::{HOLDINGS, SOURCE, decode_holdings, decode_source};
use crate::storage::wal::LogPin;

/// One request reads about this much log, however few events it finds.
const SCANNED_BYTES_MAX: usize = 16 << 20;

type TableKey = (Table, Box<[u8]>);

/// Reads this node's log for one client. It keeps the log after its position, up to a limit.
pub struct LogReader<D: Disk> {
    records: Records<D>,
    pin: Option<LogPin>,
    /// The writes that the consumer had before a change of region moved its cursor back. Only a
    /// slot's appender keeps them between requests, because several consumers can share a
    /// connection.
    delivered: VersionVector,
}

/// The state of one request.
struct Fetch<'f, 'r> {
    replica: &'f Replica,
    reading: &'f mut Reading<'r>,
    query: &'f Query,
    delivered: &'f VersionVector,
    targets: Targets,
    part: Part,
    within: causal::Within,
    /// The last record that was read.
    lsn: Lsn,
    copied: u16,
    events: Events,
    /// The record and the origin that the next events belong to, until `events` has them.
    next_tx: Option<(Lsn, Option<Origin>)>,
    scanned_bytes: usize,
    /// The shard's slots have changed, so the other parts have to be consulted.
    must_stop: bool,
    /// The keys that a sync has sent, each as of a record that may be ahead of `lsn`.
    ahead: BTreeMap<TableKey, Lsn>,
    /// The keys whose last event was a copy in place of an edit, as of this record.
    resent: BTreeMap<TableKey, Lsn>,
    /// The newest record that a copy includes.
    newest_copy: Lsn,
    has_copies: bool,
    /// [`Replica::corrections`] before the first copy.
    corrections: u64,
    /// A copy of a corrected key may include the current record.
    is_behind_copy: bool,
}

impl<D: Disk> LogReader<D> {
    /// Creates a reader of the log on `disk`.
    pub fn new(disk: D) -> LogReader<D> {
        LogReader { records: Records::new(disk), pin: None, delivered: VersionVector::default() }
    }

    /// Advances a part of a cursor by one batch.
    ///
    /// # Errors
    /// The part cannot continue on this node, or not now.
    pub fn fetch(
        &mut self,
        replica: &Replica,
        request: &Request,
        reading: &mut Reading<'_>,
    ) -> Result<Fetched, FeedError> {
        let result = self.advance(replica, request, reading);
        if matches!(result, Err(FeedError::LostBranch(_))) {
            // An uncommitted branch proves no cursor lost.
            await_commit(replica, replica.branch_start(), reading.wait)?;
            if replica.replication.epochs() != self.records.epochs {
                return Err(leader_changed());
            }
        }
        result
    }

    fn advance(
        &mut self,
        replica: &Replica,
        request: &Request,
        reading: &mut Reading<'_>,
    ) -> Result<Fetched, FeedError> {
        let replication = &replica.replication;
        let (generation, mut part) = (replication.role_generation(), request.part.clone());
        committed(replica)?;
        self.records.begin(replication.epochs());
        let copied = request.copied;
        let without_events = |part| Fetched {
            part,
            copied,
            has_more: false,
            count: 0,
            is_caught_up: false,
            events: Encoded::default(),
        };
        let (lsn, mut fetched) = match &request.query {
            None if part.awaits.is_some() => {
                let check = |awaited| migration::check(replica, &mut self.records, &part, awaited);
                part.awaits.map(check).transpose()?;
                return Ok(without_events(part));
            }
            None => {
                let end = move_to_end(replica, &mut part, reading.wait)?;
                part.time.ms = time_at_end(replica, reading.now_ms);
                (end, without_events(part))
            }
            Some(query) => {
                if query.appending_slot.is_none() {
                    self.delivered = VersionVector::default();
                }
                part.causal.iter().for_each(|it| self.delivered.join(&it.complete));
                let lsn = locate(replica, &mut self.records, &mut part, reading)?;
                self.hold(replica, lsn);
                part.log = replica.log_id();
                Fetch::new(replica, reading, query, part, lsn, copied, &self.delivered)
                    .run(&mut self.records, request.copy_end)?
            }
        };
        if fetched.part.time.fingerprint == 0
            && lsn <= committed(replica)?
            && let Some(stamp) = self.records.timestamp(replica, lsn)
        {
            fetched.part.time.fingerprint = RecordTime::fingerprint_of(stamp);
        }
        if replication.role_generation() != generation
            || replication.epochs() != self.records.epochs
        {
            return Err(leader_changed());
        }
        // The client may lose this reply and ask again, so the pin stays at the request's position.
        if request.query.is_none() {
            self.hold(replica, lsn);
        }
        (fetched.part.log, fetched.part.cluster) =
            (replica.log_id(), fold_id(replication.cluster().0));
        fetched.part.move_to(lsn, &self.records.epochs);
        Ok(fetched)
    }

    fn hold(&mut self, replica: &Replica, lsn: Lsn) {
        self.pin.get_or_insert_with(|| replica.log.changes_hold.pin(lsn)).advance(lsn);
    }
}

impl<'f, 'r> Fetch<'f, 'r> {
    fn new(
        replica: &'f Replica,
        reading: &'f mut Reading<'r>,
        query: &'f Query,
        part: Part,
        lsn: Lsn,
        copied: u16,
        delivered: &'f VersionVector,
    ) -> Fetch<'f, 'r> {
        Fetch {
            replica,
            reading,
            query,
            delivered,
            targets: Targets::default(),
            within: replica.keyspace.holdings().map(|_| part.shards()),
            events: Events::new(part.log, query.is_resp3),
            part,
            lsn,
            copied,
            next_tx: None,
            scanned_bytes: 0,
            must_stop: false,
            ahead: BTreeMap::new(),
            resent: BTreeMap::new(),
            newest_copy: Lsn::ZERO,
            has_copies: false,
            corrections: replica.corrections(),
            is_behind_copy: false,
        }
    }

    fn run<D: Disk>(
        mut self,
        records: &mut Records<D>,
        copy_end: u16,
    ) -> Result<(Lsn, Fetched), FeedError> {
        let head = self.await_head()?;
        let (end, copied) = (committed(self.replica)?, self.copied);
        if self.part.time.fingerprint != 0
            && self.lsn <= end
            && let Some(stamp) = records.timestamp(self.replica, self.lsn)
            && RecordTime::fingerprint_of(stamp) != self.part.time.fingerprint
        {
            return Err(match self.replica.replication.epochs() == records.epochs {
                true => FeedError::rolled_back(),
                false => leader_changed(),
            });
        }
        let was_syncing = self.is_syncing();
        let seen = self.part.causal.as_ref().filter(|_| was_syncing).map(|it| it.seen.clone());
        self.read(records, end, true)?;
        // A follower that lags behind the cursor must not copy its older values.
        let (is_paused, is_at_end) = (self.lsn < end, self.lsn == end && !self.must_stop);
        if let Some((seen, causal)) = seen.zip(self.part.causal.as_ref()) {
            if is_at_end && causal.complete.includes(&seen) {
                self.end_sync(records)?;
            }
        } else if is_at_end && self.copied < copy_end && !self.is_full() {
            self.snapshot(records, copy_end)?;
        }
        await_commit(self.replica, self.newest_copy, self.reading.wait)?;
        self.check_copies()?;
        if is_at_end {
            self.part.time.ms = self.part.time.ms.max(self.reading.now_ms);
        }
        let has_more =
            is_paused || self.must_stop || self.copied > copied || was_syncing != self.is_syncing();
        let is_caught_up = head.is_some_and(|head| self.has_passed(head));
        let Fetch { lsn, part, copied, events, .. } = self;
        let (count, events) = (events.count, events.finish());
        Ok((lsn, Fetched { part, copied, has_more, count, is_caught_up, events }))
    }

    fn is_syncing(&self) -> bool {
        self.part.causal.as_ref().is_some_and(|causal| causal.is_syncing)
    }

    fn is_full(&self) -> bool {
        self.events.count >= self.query.count
            || self.events.len() >= self.query.bytes
            || self.scanned_bytes >= SCANNED_BYTES_MAX
    }

    /// Reads the committed records up to `end`, or fewer if `may_pause` and the batch is full or
    /// late.
    fn read<D: Disk>(
        &mut self,
        records: &mut Records<D>,
        end: Lsn,
        may_pause: bool,
    ) -> Result<(), FeedError> {
        let start = self.lsn;
        if let Some(own_id) = self.query.appending_slot {
            // A slot is in the catalog before a record up to `end` can append to its stream.
            self.targets = Targets { slots: self.replica.change_slots(), own_id };
        }
        while self.lsn < end && !self.must_stop && !(may_pause && self.is_full()) {
            let (stamp, effects) = records.next(self.replica, self.lsn, end)?;
            if let Err(error) = self.reading.databases.check_swaps(effects) {
                // The reader gets the earlier events first.
                self.must_stop = may_pause && self.lsn > start;
                return if self.must_stop { Ok(()) } else { Err(error) };
            }
            self.is_behind_copy = self.undone().is_some() && self.has_newer_copy();
            let origin = match self.part.causal.as_mut().filter(|_| !effects.is_empty()) {
                Some(it) => match causal::advance(it, self.within, stamp.hlc, effects) {
                    // The next replica may have no log before this point.
                    Err(error) if error == not_served() && may_pause && self.lsn > start => {
                        self.must_stop = true;
                        break;
                    }
                    origin => Some(origin?),
                },
                None => None,
            };
            self.scanned_bytes += effects.len() + size_of::<Stamp>();
            (self.lsn, self.part.time) =
                (stamp.lsn, RecordTime { ms: stamp.hlc.millis(), fingerprint: 0 });
            self.next_tx = Some((stamp.lsn, origin));
            self.on_record(effects, origin)?;
            if may_pause && (self.reading.is_late)() {
                break;
            }
        }
        Ok(())
    }

    /// Whether the consumer has had the current record, a write of `origin`, from another region.
    fn is_repeat(&self, origin: Option<Origin>) -> bool {
        let syncing = self.part.causal.iter().filter(|it| it.is_syncing && self.within.is_none());
        let mut ends = syncing.flat_map(|it| it.complete.ends());
        ends.any(|dot| Some(dot.origin) == origin && self.delivered.covers(dot))
    }

    fn on_record(&mut self, mut effects: &[u8], origin: Option<Origin>) -> Result<(), FeedError> {
        // A merge logs every deletion as a command's, so the remote effects have the cause.
        let (mut cause, mut remote) = (record_cause(effects), &[][..]);
        let appended = self.query.appending_slot.and_then(|_| checkpoint_slot(effects));
        while !effects.is_empty() {
            match Effect::decode(&mut effects)? {
                // Slots have moved, or in the merging modes a repair has corrected a value.
                Effect::Note(Note::Spans { shards: Shards::NONE }) => match self.part.causal {
                    None => break,
                    Some(_) => cause = "sync",
                },
                Effect::Note(Note::Catalog { entries }) => self.on_catalog(entries),
                Effect::Note(Note::State { .. }) => cause = "sync",
                Effect::Note(Note::Merged { effects, .. }) => {
                    remote = effects;
                    if cause != "sync" {
                        cause = record_cause(effects);
                    }
                    self.on_remote(effects)?;
                    self.on_wrong_keys(effects)?;
                }
                Effect::Note(Note::Kept { effects, .. }) => self.on_wrong_keys(effects)?,
                Effect::Swap { a, b } => {
                    self.part.tables.swap(a.into(), b.into());
                    self.put_keyless(a, "swapdb", &[("other", Detail::Number(b.into()))]);
                }
                Effect::Flush { .. } if self.is_repeat(origin) => {}
                Effect::Flush { table } => self.on_flush(table),
                // A record with another replica's state can have any keys beside a checkpoint.
                effect
                    if appended
                        .is_some_and(|it| cause != "sync" && writes_stream_in(&effect, it)) => {}
                effect => {
                    self.on_effect(&effect, deletion_cause(&effect, remote).unwrap_or(cause))?;
                }
            }
        }
        Ok(())
    }

    /// A remote write that changes nothing here may have changed the key in the consumer's old
    /// region.
    fn on_remote(&mut self, mut effects: &[u8]) -> Result<(), FeedError> {
        while self.is_syncing() && !effects.is_empty() {
            self.on_effect(&Effect::decode(&mut effects)?, "sync")?;
        }
        Ok(())
    }

    fn on_catalog(&mut self, entries: CatalogEntries<'_>) {
        let is_sharded = self.part.causal.is_none();
        for entry in entries.iter().filter(|it| is_sharded && it.namespace == Namespace::Slots) {
            match (entry.name, entry.value) {
                (HOLDINGS, Some(value)) => {
                    self.part.slots = decode_holdings(value).map_or(self.part.slots, |it| it.slots);
                }
                (SOURCE, Some(value)) => self.part.awaits = decode_source(value),
                _ => {}
            }
            self.must_stop = true;
        }
    }

    fn on_flush(&mut self, table: Table) {
        // From here on, the consumer has exactly what the log says of this table.
        self.ahead.retain(|(it, _), _| *it != table);
        self.resent.retain(|(it, _), _| *it != table);
        let db = self.part.db_of(table);
        match flushed_slots(&self.part) {
            _ if self.part.slots.is_empty() => {}
            Some(slots) => {
                self.put_keyless(db, "flushdb", &[("slots", Detail::Bytes(slots.as_bytes()))]);
            }
            None => self.put_keyless(db, "flushdb", &[]),
        }
    }

    fn on_effect(&mut self, effect: &Effect<'_>, cause: &'static str) -> Result<(), FeedError> {
        let Some((table, key)) = effect.key() else { return Ok(()) };
        let is_read = self.within.is_none() || self.part.slots.has_slot(slot_of(key));
        if !is_read || !self.is_wanted(table, key) || self.is_void(cause) {
            return Ok(());
        }
        let needs_copy = self.needs_copy((table, key), cause) && !self.is_target(table, key);
        if self.query.is_keys_only {
            if needs_copy || !matches!(effect, Effect::Note(_)) {
                self.put_key(table, key, cause);
            }
            return Ok(());
        }
        if self.copied < SLOTS && slot_of(key) >= self.copied {
            // The consumer may have the key from a reply that it applied but did not acknowledge.
            if matches!(effect, Effect::Delete { .. }) && self.query.appending_slot.is_none() {
                self.put(effect, cause);
            }
            return Ok(());
        }
        if (cause == "sync" || self.is_syncing()) && self.is_target(table, key) {
            return Ok(());
        }
        let is_included = |copies: &BTreeMap<TableKey, Lsn>, lsn| {
            !copies.is_empty() && copies.get(&(table, key.into())).is_some_and(|copy| *copy >= lsn)
        };
        if is_included(&self.ahead, self.lsn) {
            return Ok(());
        }
        if self.is_syncing() || needs_copy {
            let lsn = self.put_current(table, key, "sync")?;
            self.on_copied((table, key), lsn);
            self.ahead.insert((table, key.into()), lsn);
            return Ok(());
        }
        let count = self.events.count;
        if self.put(effect, cause) == Described::NeedsValue {
            if !is_included(&self.resent, self.lsn) {
                let lsn = self.put_current(table, key, cause)?;
                self.resent.insert((table, key.into()), lsn);
            }
        } else if self.events.count > count && !self.resent.is_empty() {
            self.resent.remove(&(table, key.into()));
        }
        Ok(())
    }

    /// Whether a slot with INTO reads, and any such slot appends to this key.
    fn is_target(&self, table: Table, key: &[u8]) -> bool {
        !self.targets.slots.is_empty() && self.targets.has(self.part.db_of(table), key)
    }

    fn is_wanted(&self, table: Table, key: &[u8]) -> bool {
        (self.query.is_keys_only || !is_internal_key(key))
            && (self.targets.slots.is_empty() || !self.targets.is_own(self.part.db_of(table), key))
            && self.query.pattern.as_ref().is_none_or(|pattern| glob_match(pattern, key))
            && (self.reading.databases == Databases::ALL
                || self.reading.databases.has(self.part.db_of(table)))
            && (self.reading.may_read)(key)
    }

    fn put(&mut self, effect: &Effect<'_>, cause: &'static str) -> Described {
        let Some((table, key)) = effect.key() else { return Described::Fully };
        self.begin_tx();
        let (db, is_merged) = (self.part.db_of(table), self.part.causal.is_some());
        let is_target = self.is_target(table, key);
        describe(effect, is_merged, &mut |operation| {
            // Consumers that delete what they read would otherwise keep each other busy.
            if !(is_target && matches!(operation.op, "xdel" | "xtrim")) {
                self.events.put(db, Some(key), cause, operation);
            }
        })
    }

    fn put_keyless(&mut self, db: u8, op: &'static str, details: &[(&'static str, Detail<'_>)]) {
        if !self.reading.databases.has(db) {
            return;
        }
        self.begin_tx();
        self.events.put(db, None, "command", Operation { op, type_name: None, details });
    }

    fn begin_tx(&mut self) {
        let Some((lsn, origin)) = self.next_tx.take() else { return };
        let map = self.replica.topology().merges().then(|| self.replica.members());
        let member = map.map(|map| map.name(origin.map_or(map.own(), Origin::region)));
        self.events.begin_tx(lsn, member, self.part.time.ms);
    }
}

fn leader_changed() -> FeedError {
    FeedError::Unavailable("the leader has changed during the read".into())
}

/// The cause of a record's events, unless an effect has its own.
fn record_cause(effects: &[u8]) -> &'static str {
    if EventNames::is_field_expiry(effects) { "expiry" } else { "command" }
}

/// The cause of a deletion that no command asked for. `remote` has the effects of a merged record.
fn deletion_cause(effect: &Effect<'_>, mut remote: &[u8]) -> Option<&'static str> {
    /// Expiry and eviction come first in a record, and few keys share one.
    const LOOKED_AT_MAX: usize = 256;
    let &Effect::Delete { table, key, .. } = effect else { return None };
    let remote = std::iter::from_fn(|| Effect::decode(&mut remote).ok()).take(LOOKED_AT_MAX);
    std::iter::once(*effect).chain(remote).find_map(|it| match it {
        _ if it.key() != Some((table, key)) => None,
        Effect::Delete { cause: Cause::Expired, .. } => Some("expiry"),
        Effect::Delete { cause: Cause::Evicted, .. } => Some("eviction"),
        _ => None,
    })
}
