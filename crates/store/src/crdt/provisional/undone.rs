//! Remembers what corrections have undone, for everything that leaves a node after its record:
//! messages, events, alerts and the changes feed (ADR 76).
//!
//! The log keeps a void record's effects, and those of valid records that were merged onto them.
//! Only this history says that they are wrong.
//!
//! Invariant: a correction is noted before [`Provisional::confirmed`] passes the records that it
//! undoes, so the history is final up to that position. Its lock is taken after all others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::{Lsn, ShardId, Shards};

use super::{KeyName, Provisional, ProvisionalWrite};
use crate::record::codec::{TABLES, Table, put_bytes, take_byte, take_bytes};
use crate::record::{DecodeError, Note};
use crate::sync::{Mutex, lock};
use crate::varint;

/// An entry outlives its part of the log by at least this time, for the messages that wait.
const PRUNE_INTERVAL_MS: u64 = 60_000;

/// The provisional data from which a message or an event was derived.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Basis {
    /// No change of primary can affect it.
    #[default]
    Final,
    /// It belongs to this local record, and shares its fate.
    Record(Lsn),
    /// Its command has written nothing, and has read these partitions as of this local record.
    Read(Lsn, Shards),
}

/// Whether something with a [`Basis`] may be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Validity {
    /// Not yet: a record is unconfirmed, or a key is still tainted.
    Pending,
    /// Yes.
    Valid,
    /// Never.
    Void,
}

/// How the effects that a record has on a key relate to the key's corrections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyHistory {
    /// The key had needed no correction by then.
    Intact,
    /// The key's value was wrong, or the record corrects it.
    Wrong,
    /// The key had been corrected before.
    Corrected,
}

/// The history of a replica's corrections.
#[derive(Default)]
pub struct Undone {
    /// The history has a key. Spares all readers the lock.
    is_used: AtomicBool,
    /// A correction has applied a valid record that had been skipped, and so had raised no events.
    has_applied_skipped: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The local records that were applied, and are void.
    records: BTreeSet<Lsn>,
    keys: BTreeMap<KeyName, CorrectedKey>,
    /// By partition and first record, the last record at which some key was wrong.
    partitions: BTreeMap<(ShardId, Lsn), Lsn>,
    pruned_ms: u64,
}

#[derive(Default)]
struct CorrectedKey {
    /// Each from the first record that made the value wrong, to its correction.
    wrong: Vec<RangeInclusive<Lsn>>,
    /// The entry is kept while the log has this record.
    needed_until: Lsn,
    /// `needed_until` was raised to the end of the log when it had first left the log.
    is_expiring: bool,
}

impl CorrectedKey {
    fn add(&mut self, wrong: RangeInclusive<Lsn>) {
        self.keep_until(*wrong.end());
        // A snapshot and the log after it can both have a correction.
        if !self.wrong.contains(&wrong) {
            self.wrong.push(wrong);
        }
    }

    fn keep_until(&mut self, lsn: Lsn) {
        self.needed_until = self.needed_until.max(lsn);
        self.is_expiring = false;
    }
}

impl Provisional {
    /// The history of corrections.
    #[inline]
    #[must_use]
    pub fn undone(&self) -> &Undone {
        &self.undone
    }

    /// Decides about a message or an event.
    #[must_use]
    pub fn validity(&self, basis: Basis) -> Validity {
        let (lsn, partitions) = match basis {
            Basis::Final => return Validity::Valid,
            Basis::Record(lsn) => (lsn, Shards::ALL),
            Basis::Read(lsn, partitions) => (lsn, partitions),
        };
        // In this order, by the module's invariant.
        if self.confirmed(partitions) < lsn {
            return Validity::Pending;
        }
        let is_void = match basis {
            Basis::Read(..) => self.undone.was_wrong(partitions, lsn..=lsn),
            Basis::Record(_) | Basis::Final => self.undone.is_void(lsn),
        };
        if is_void { Validity::Void } else { Validity::Valid }
    }
}

impl Undone {
    /// The local record `at` corrects a key. `old` are its provisional writes until now, and `new`
    /// those from now on.
    pub(super) fn on_corrected<'w>(
        &self,
        partition: ShardId,
        (table, key): (Table, &[u8]),
        at: Lsn,
        old: impl Iterator<Item = &'w ProvisionalWrite>,
        new: &[ProvisionalWrite],
    ) {
        // A replay follows no lineage, so only the difference shows which writes were tainted.
        let new: BTreeSet<_> =
            new.iter().map(|it| it.part).map(|it| (it.lsn, it.dot, it.is_applied)).collect();
        let mut state = lock(&self.state);
        let mut first = at;
        for write in
            old.map(|it| it.part).filter(|it| new.contains(&(it.lsn, it.dot, !it.is_applied)))
        {
            first = first.min(write.lsn);
            if write.is_applied {
                state.records.insert(write.lsn);
            } else {
                // A later lineage can also revive a record that an unconfirmed one had voided.
                state.records.remove(&write.lsn);
                self.has_applied_skipped.store(true, SeqCst);
            }
        }
        state.add(partition, (table, key.into()), first..=at);
        self.is_used.store(true, SeqCst);
    }

    /// Whether no correction is remembered.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.is_used.load(Relaxed)
    }

    /// Whether this replica has applied a local record, and has undone it.
    #[inline]
    #[must_use]
    pub fn is_void(&self, lsn: Lsn) -> bool {
        !self.is_empty() && lock(&self.state).records.contains(&lsn)
    }

    /// Whether a key of `partitions` had a wrong value at one of these records.
    #[must_use]
    pub fn was_wrong(&self, partitions: Shards, records: RangeInclusive<Lsn>) -> bool {
        let overlaps = |(&(partition, first), last): (&(ShardId, Lsn), &Lsn)| {
            partitions.has(partition) && first <= *records.end() && records.start() <= last
        };
        !self.is_empty() && lock(&self.state).partitions.iter().any(overlaps)
    }

    /// What is known of a key at the local record `lsn`.
    #[inline]
    #[must_use]
    pub fn history(&self, (table, key): (Table, &[u8]), lsn: Lsn) -> KeyHistory {
        if self.is_empty() {
            return KeyHistory::Intact;
        }
        let state = lock(&self.state);
        let wrong = state.keys.get(&(table, key.into())).map_or(&[][..], |it| &it.wrong);
        if wrong.iter().any(|it| it.contains(&lsn)) {
            KeyHistory::Wrong
        } else if wrong.iter().any(|it| *it.end() < lsn) {
            KeyHistory::Corrected
        } else {
            KeyHistory::Intact
        }
    }

    /// Keeps a corrected key's history while the log has record `lsn`.
    pub fn keep_until(&self, (table, key): (Table, &[u8]), lsn: Lsn) {
        if let Some(key) = lock(&self.state).keys.get_mut(&(table, key.into())) {
            key.keep_until(lsn);
        }
    }

    /// Returns whether a correction has applied a skipped record since the last call.
    #[must_use]
    pub fn take_applied_skipped(&self) -> bool {
        self.has_applied_skipped.swap(false, SeqCst)
    }

    /// Forgets what no reader can need. The log has the records after `floor`, up to `last`.
    pub fn prune(&self, floor: Lsn, last: Lsn, now_ms: u64) {
        if self.is_empty() {
            return;
        }
        let state = &mut *lock(&self.state);
        if now_ms.abs_diff(state.pruned_ms) < PRUNE_INTERVAL_MS {
            return;
        }
        state.pruned_ms = now_ms;
        // A consumer that has passed a correction may have got a copy from as late as `last`, also
        // from another process. So a key stays until that record has left the log too.
        state.keys.retain(|_, key| {
            if floor < key.needed_until {
                return true;
            }
            key.needed_until = last;
            !std::mem::replace(&mut key.is_expiring, true)
        });
        let ranges = state.keys.values().flat_map(|key| &key.wrong);
        let first = ranges.map(|it| *it.start()).min().unwrap_or(Lsn(u64::MAX));
        state.records.retain(|lsn| *lsn >= first);
        state.partitions.retain(|_, last| *last >= first);
        self.is_used.store(!state.keys.is_empty(), SeqCst);
    }

    pub(super) fn clear(&self) {
        *lock(&self.state) = State::default();
        self.is_used.store(false, SeqCst);
    }

    /// Appends a [`Note::Undone`], unless it would be empty.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        if self.is_empty() {
            return;
        }
        let state = lock(&self.state);
        let mut records = Vec::new();
        state.records.iter().for_each(|lsn| varint::put(&mut records, lsn.0));
        let mut keys = Vec::new();
        for ((table, name), key) in &state.keys {
            for wrong in &key.wrong {
                keys.push(*table);
                put_bytes(&mut keys, name);
                varint::put(&mut keys, wrong.start().0);
                varint::put(&mut keys, wrong.end().0);
            }
        }
        Note::Undone { records: &records, keys: &keys }.encode(out);
    }

    /// Adds the fields of a [`Note::Undone`]. `partition_of` places a key.
    pub(crate) fn load(
        &self,
        mut records: &[u8],
        mut keys: &[u8],
        partition_of: impl Fn(&[u8]) -> ShardId,
    ) -> Result<(), DecodeError> {
        let mut state = lock(&self.state);
        while !records.is_empty() {
            state.records.insert(Lsn(varint::take(&mut records)?));
        }
        while !keys.is_empty() {
            let table = take_byte(&mut keys)?;
            let name = take_bytes(&mut keys)?;
            let first = Lsn(varint::take(&mut keys)?);
            let at = Lsn(varint::take(&mut keys)?);
            if table >= TABLES || at < first {
                return Err(DecodeError::NotAValue);
            }
            state.add(partition_of(name), (table, name.into()), first..=at);
            self.is_used.store(true, SeqCst);
        }
        Ok(())
    }
}

impl State {
    fn add(&mut self, partition: ShardId, key: KeyName, wrong: RangeInclusive<Lsn>) {
        let last = self.partitions.entry((partition, *wrong.start())).or_default();
        *last = (*wrong.end()).max(*last);
        self.keys.entry(key).or_default().add(wrong);
    }
}
