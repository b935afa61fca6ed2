//! Applies records that already have an LSN, during recovery and on a follower.
//!
//! Snapshots are fuzzy: each piece reflects the moment at which it was taken, and replay starts at
//! the snapshot's first LSN. An effect is therefore skipped if the entry already has its version.
//! Until replay passes the end of the snapshot, a missing key is not an error, because a later
//! record deletes or creates it.
//!
//! [`apply`] and [`apply_exclusive`] need exclusive access to the keyspace. [`apply_live`] runs
//! concurrently with readers, and stops at a record that needs exclusive access.
//!
//! Invariant: a record that cannot be decoded completely changes nothing.

mod live;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Hlc, Lsn};

use crate::keyspace::Keyspace;
use crate::record::codec::{Table, decode_version};
use crate::record::{Completion, DecodeError, Effect, Note, Stamp};
use crate::txn::{Touch, Txn, Writer};

pub use live::{Progress, Stop, apply_live, apply_quick};

/// A log record to apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'r> {
    /// Its LSN and timestamp.
    pub stamp: Stamp,
    /// Its effects, encoded.
    pub effects: &'r [u8],
}

/// Applies a record's effects while no clients are served. The caller advances the sequencer later.
pub fn apply(
    keyspace: &Keyspace,
    writer: &mut Writer,
    stamp: Stamp,
    mut effects: &[u8],
) -> Result<(), DecodeError> {
    // The record's timestamp is the best available estimate of when its keys were last used.
    writer.now_ms = stamp.hlc.millis();
    if effects.is_empty() {
        return Ok(());
    }
    let record = effects;
    let mut first = Effect::decode(&mut effects)?;
    // The note changes no value, and most merged records have a single effect after it.
    if matches!(first, Effect::Note(Note::Merged { .. })) && !effects.is_empty() {
        first = Effect::decode(&mut effects)?;
    }
    let mut more = Vec::new();
    while !effects.is_empty() && !Completion::is_all_of(effects) {
        more.push(Effect::decode(&mut effects)?);
    }
    let mut txn = Txn::replaying(keyspace, writer, stamp);
    txn.remember(record)?;
    Txn::recall_conflicts(keyspace, stamp.lsn, std::iter::once(&first).chain(&more));
    let mut replay = match more.is_empty() {
        true => Replay::of_one(txn, stamp),
        false => Replay::of_several(txn, stamp),
    };
    std::iter::once(&first).chain(&more).for_each(|effect| replay.apply(effect));
    Ok(())
}

/// Applies a record at which [`apply_live`] stopped. The caller holds the exclusive gate.
pub fn apply_exclusive(
    keyspace: &Keyspace,
    writer: &mut Writer,
    Record { stamp, effects }: Record<'_>,
) -> Result<(), DecodeError> {
    let _authors = keyspace.observer().attribute(effects);
    apply(keyspace, writer, stamp, effects)?;
    keyspace.sequencer().resume(stamp.lsn, stamp.hlc);
    Ok(())
}

/// Loads a snapshot piece, which is a sequence of versions, each followed by a put. Returns the
/// number of entries.
///
/// Several threads may load pieces at once, each with its own counters. An existing entry is kept
/// if its version is the same or newer.
pub fn load_piece(
    keyspace: &Keyspace,
    writer: &mut Writer,
    mut input: &[u8],
) -> Result<u64, DecodeError> {
    let mut txn = Txn::replaying(keyspace, writer, Stamp { lsn: Lsn::ZERO, hlc: Hlc(0) });
    let mut entries = 0;
    while !input.is_empty() {
        let version = decode_version(&mut input)?;
        let put = Effect::decode(&mut input)?;
        if let Effect::Note(Note::Remembered { table, key, dots }) = put {
            txn.recall(table, key, dots, Lsn(version))?;
            continue;
        }
        if version > keyspace.loaded_version.load(Relaxed) {
            keyspace.loaded_version.fetch_max(version, Relaxed);
        }
        txn.restore(&put, version)?;
        entries += u64::from(!matches!(put, Effect::Extend { .. }));
    }
    txn.commit();
    Ok(entries)
}

/// The state of replaying one record.
struct Replay<'a, 'r> {
    txn: Txn<'a>,
    /// The keys that this record has changed so far. Tracked only if it has several effects.
    changed: Option<BTreeSet<(Table, &'r [u8])>>,
    /// Whether to apply this record's swaps, because the mapping of databases to tables predates
    /// it. This is decided once, because a record may contain several swaps.
    swaps: bool,
}

impl<'a, 'r> Replay<'a, 'r> {
    fn of_one(txn: Txn<'a>, stamp: Stamp) -> Replay<'a, 'r> {
        let swaps = stamp.lsn.0 > txn.keyspace().names_version();
        Replay { txn, changed: None, swaps }
    }

    fn of_several(txn: Txn<'a>, stamp: Stamp) -> Replay<'a, 'r> {
        Replay { changed: Some(BTreeSet::new()), ..Replay::of_one(txn, stamp) }
    }

    fn apply(&mut self, effect: &Effect<'r>) {
        match (*effect, effect.key()) {
            (_, Some((table, bytes))) => {
                self.txn.select_table(table);
                let key = self.txn.key(bytes);
                let again = |changed: &BTreeSet<_>| changed.contains(&(table, bytes));
                let touch = match self.changed.as_ref().is_some_and(again) {
                    true => Touch::Again,
                    false => Touch::First,
                };
                if self.txn.replay(&key, effect, touch)
                    && let Some(changed) = &mut self.changed
                {
                    changed.insert((table, bytes));
                }
            }
            (Effect::Flush { table }, None) => self.flush(table),
            (Effect::Swap { a, b }, None) if self.swaps => self.txn.replay_swap(a, b),
            (Effect::Note(Note::Catalog { entries }), None) => {
                self.txn.keyspace().catalog().lock().merge(entries);
            }
            (_, None) => {}
        }
    }

    /// Empties a table, including the keys that earlier effects of this record wrote.
    fn flush(&mut self, table: Table) {
        self.txn.replay_flush(table);
        self.txn.select_table(table);
        for (_, bytes) in self.changed.iter().flatten().filter(|(of, _)| *of == table) {
            let key = self.txn.key(bytes);
            self.txn.delete(&key);
        }
    }
}
