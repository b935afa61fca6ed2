//! Applies records on a follower while it serves reads.
//!
//! Readers see a record atomically. Its stripes are locked together, in ascending order, and its
//! LSN is published ([`Sequencer::resume`]) under these locks before anything changes. A reader
//! that samples the last LSN and then reads stripes therefore sees every record up to that LSN in
//! full. A record that needs too many stripes, or all of them, is left for a caller that holds the
//! exclusive gate.
//!
//! Cache misses dominate the cost, so the buckets and entries of upcoming records are prefetched
//! while earlier records are applied.
//!
//! [`Sequencer::resume`]: crate::Sequencer::resume

use crossbeam_epoch::Guard;

use crate::key::{Key, KeyHash};
use crate::keyspace::Keyspace;
use crate::kind::Kind;
use crate::record::codec::Table;
use crate::record::{Completion, DecodeError, Edit, Effect, Note};
use crate::txn::{StripeId, Touch, Txn, Writer};

use super::{Record, Replay, apply};

/// A record that changes more stripes than this needs the exclusive gate.
const STRIPES_MAX: usize = 64;

/// A record of more bytes is first applied to detached keys, so that readers wait only briefly.
const HELD_LEN_MAX: usize = 16 << 10;

/// The number of records that are prefetched as one batch.
const AHEAD: usize = 32;

/// The result of [`apply_live`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The number of leading records that were applied.
    pub done: usize,
    /// Why the next record was not applied, or `None` if all were.
    pub stop: Option<Stop>,
}

/// Why a record was not applied. None of its effects were.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// The record flushes or swaps tables, or needs too many stripes. Pass it to
    /// [`apply_exclusive`] while holding the exclusive gate.
    ///
    /// [`apply_exclusive`]: super::apply_exclusive
    NeedsExclusive,
    /// The record is corrupt or was written by a newer release.
    Malformed(DecodeError),
}

/// Applies records in order, each atomically for any reader of its stripes.
///
/// The caller is inside the shared side of the exclusive gate, and is the only thread that applies
/// records. The LSNs of `records` must ascend. Each must either be above all LSNs that were applied
/// or are in the loaded snapshot, or repeat one of those records.
pub fn apply_live(keyspace: &Keyspace, writer: &mut Writer, records: &[Record<'_>]) -> Progress {
    let mut stripes = Vec::new();
    let mut done = 0;
    for records in records.chunks(AHEAD) {
        let mut ahead = [const { Ahead::Unknown }; AHEAD];
        look_ahead(keyspace, records, &mut ahead);
        for (record, ahead) in records.iter().zip(&ahead) {
            let applied = match ahead {
                Ahead::Single(effect, hash) => {
                    apply_single(keyspace, writer, record, effect, *hash);
                    Ok(())
                }
                Ahead::Unknown => apply_any(keyspace, writer, record, &mut stripes),
            };
            if let Err(stop) = applied {
                return Progress { done, stop: Some(stop) };
            }
            done += 1;
        }
    }
    Progress { done, stop: None }
}

/// Applies the first of `records` that take microseconds and whose keys no reader holds, for a
/// thread that must stay responsive. Returns their number. It is otherwise like [`apply_live`].
pub fn apply_quick(keyspace: &Keyspace, writer: &mut Writer, records: &[Record<'_>]) -> usize {
    let mut ahead = [const { Ahead::Unknown }; AHEAD];
    look_ahead(keyspace, records, &mut ahead);
    let try_apply = |(record, ahead): &(&Record<'_>, &Ahead<'_>)| {
        let Ahead::Single(effect, hash) = ahead else { return false };
        let is_free = |(table, _)| keyspace.try_hold(table, hash.stripe() as u16).is_some();
        let may_apply = is_quick(effect) && effect.key().is_some_and(is_free);
        if may_apply {
            apply_single(keyspace, writer, record, effect, *hash);
        }
        may_apply
    };
    records.iter().zip(&ahead).take_while(try_apply).count()
}

/// Whether the cost of an effect follows its own size, and not that of its key's value.
fn is_quick(effect: &Effect<'_>) -> bool {
    match effect {
        Effect::Edit { edits, .. } => {
            !matches!(edits.kind(), Kind::String | Kind::Other(_))
                && !edits.iter().any(|edit| matches!(edit, Edit::RemoveRange(_, 2..)))
        }
        _ => matches!(
            effect,
            Effect::PutString { .. } | Effect::SetDeadline { .. } | Effect::Delete { .. }
        ),
    }
}

/// The result of decoding a record in advance.
enum Ahead<'r> {
    /// The record has one effect on one key.
    Single(Effect<'r>, KeyHash),
    /// The record was not decoded in advance.
    Unknown,
}

/// Decodes the records that have a single effect, and prefetches the memory that they will need.
#[inline]
fn look_ahead<'r>(keyspace: &Keyspace, records: &[Record<'r>], ahead: &mut [Ahead<'r>; AHEAD]) {
    let mut keys = [None; AHEAD];
    for ((record, ahead), key) in records.iter().zip(&mut *ahead).zip(&mut keys) {
        let mut rest = record.effects;
        if rest.is_empty() || rest.len() > HELD_LEN_MAX || keyspace.crdt().is_some() {
            continue;
        }
        if let Ok(effect) = Effect::decode(&mut rest)
            && let Some((table, bytes)) = effect.key()
            && (rest.is_empty() || Completion::is_all_of(rest))
        {
            let hash = keyspace.key(bytes).hash();
            (*key, *ahead) = (Some((table, hash)), Ahead::Single(effect, hash));
        }
    }
    keyspace.prefetch_keys(keys, &crossbeam_epoch::pin());
}

#[inline]
fn apply_single(
    keyspace: &Keyspace,
    writer: &mut Writer,
    &Record { stamp, .. }: &Record<'_>,
    effect: &Effect<'_>,
    hash: KeyHash,
) {
    let (table, bytes) = effect.key().expect("a record of one key has one");
    let key = Key::hashed(bytes, hash);
    writer.now_ms = stamp.hlc.millis();
    let stripe = StripeId::new(table, key.stripe() as u16);
    let mut txn = Txn::replaying_single(keyspace, writer, stamp, stripe);
    keyspace.sequencer().resume(stamp.lsn, stamp.hlc);
    txn.replay(&key, effect, Touch::First);
}

/// Applies a record that was not decoded in advance, or returns why it cannot be applied here.
fn apply_any(
    keyspace: &Keyspace,
    writer: &mut Writer,
    record: &Record<'_>,
    stripes: &mut Vec<StripeId>,
) -> Result<(), Stop> {
    let Record { stamp, mut effects } = *record;
    let _authors = keyspace.observer().attribute(effects);
    let effects_len = effects.len();
    let mut decoded = Vec::new();
    stripes.clear();
    while !effects.is_empty() {
        let effect = Effect::decode(&mut effects).map_err(Stop::Malformed)?;
        match effect {
            Effect::Note(Note::Merged { effects, .. }) => {
                add_stripes(keyspace, effects, stripes)?;
                continue;
            }
            Effect::Note(Note::State { table, stripe, .. }) => {
                stripes.push(StripeId::new(table, stripe));
                continue;
            }
            Effect::Note(
                Note::Progress { .. }
                | Note::Holds { .. }
                | Note::Begins { .. }
                | Note::Completed(_)
                | Note::Provisional { .. }
                | Note::Events(_),
            ) => {
                continue;
            }
            Effect::Note(Note::Spans { .. }) if keyspace.crdt().is_none() => continue,
            _ => {}
        }
        decoded.push((effect, effect.key().map(|(_, bytes)| keyspace.key(bytes).hash())));
    }
    for (effect, hash) in &decoded {
        let (Some((table, _)), Some(hash)) = (effect.key(), hash) else {
            return Err(Stop::NeedsExclusive);
        };
        stripes.push(StripeId::new(table, hash.stripe() as u16));
    }
    stripes.sort_unstable();
    stripes.dedup();
    if stripes.len() > STRIPES_MAX {
        return Err(Stop::NeedsExclusive);
    }
    let recall = || {
        Txn::recall_conflicts(keyspace, record.stamp.lsn, decoded.iter().map(|(effect, _)| effect));
    };
    if effects_len > HELD_LEN_MAX {
        let keys = decoded.iter().filter_map(|(effect, _)| effect.key());
        apply_detached(keyspace, writer, record, (stripes, keys)).map_err(Stop::Malformed)?;
        recall();
        return Ok(());
    }
    decoded.chunks(AHEAD).for_each(|effects| prefetch(keyspace, effects, &crossbeam_epoch::pin()));
    writer.now_ms = stamp.hlc.millis();
    let mut txn = Txn::replaying_several(keyspace, writer, stamp, stripes);
    txn.remember(record.effects).map_err(Stop::Malformed)?;
    recall();
    keyspace.sequencer().resume(stamp.lsn, stamp.hlc);
    let mut replay = Replay::of_several(txn, stamp);
    decoded.iter().for_each(|(effect, _)| replay.apply(effect));
    Ok(())
}

/// Applies a large record to detached copies of its keys, then installs the result. No other thread
/// changes the keys meanwhile.
fn apply_detached<'k>(
    keyspace: &Keyspace,
    writer: &mut Writer,
    &Record { stamp, effects }: &Record<'_>,
    (stripes, keys): (&[StripeId], impl Iterator<Item = (Table, &'k [u8])>),
) -> Result<(), DecodeError> {
    let detached = Txn::replaying_several(keyspace, writer, stamp, stripes).detach_keys(keys);
    apply(detached.keyspace(), &mut detached.writer(writer), stamp, effects)?;
    writer.now_ms = stamp.hlc.millis();
    let mut txn = Txn::replaying_several(keyspace, writer, stamp, stripes);
    txn.remember(effects)?;
    keyspace.sequencer().resume(stamp.lsn, stamp.hlc);
    txn.take_over(&detached, stamp);
    Ok(())
}

/// Adds the stripes of the keys that a remote record changes.
fn add_stripes(
    keyspace: &Keyspace,
    mut effects: &[u8],
    stripes: &mut Vec<StripeId>,
) -> Result<(), Stop> {
    while !effects.is_empty() {
        let effect = Effect::decode(&mut effects).map_err(Stop::Malformed)?;
        if effect.describes_command() {
            continue;
        }
        let (table, bytes) = effect.key().ok_or(Stop::NeedsExclusive)?;
        stripes.push(StripeId::new(table, keyspace.key(bytes).stripe() as u16));
    }
    Ok(())
}

/// Prefetches the memory that the effects of one record will need.
fn prefetch(keyspace: &Keyspace, effects: &[(Effect<'_>, Option<KeyHash>)], pinned: &Guard) {
    let mut keys = [None; AHEAD];
    for ((effect, hash), key) in effects.iter().zip(&mut keys) {
        *key = effect.key().map(|(table, _)| table).zip(*hash);
    }
    keyspace.prefetch_keys(keys, pinned);
}
