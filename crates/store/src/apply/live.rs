//! Applies records beside readers: what a follower does all day.
//!
//! Readers see all of a record or nothing of it: its stripes are locked together, in ascending order,
//! and it is numbered ([`Sequencer::resume`]) under these locks before anything changes. So whoever
//! samples the last number and then looks into stripes sees every record up to it whole. A record
//! that would hold too much, or everything, is left for a caller that is alone.
//!
//! What is slow is memory: the buckets and entries of the next records are asked for while the
//! earlier ones are applied.
//!
//! [`Sequencer::resume`]: crate::Sequencer::resume

use crossbeam_epoch::Guard;

use crate::key::{Key, KeyHash};
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{Completion, DecodeError, Effect, Note};
use crate::txn::{StripeId, Touch, Txn, Writer};

use super::{Record, Replay, apply};

/// A record of more stripes than this is applied alone.
const STRIPES_MAX: usize = 64;

/// A record of more bytes is applied apart first, so that readers never wait for more than a moment.
const HELD_LEN_MAX: usize = 16 << 10;

/// Records that are looked at before the first of them is applied.
const AHEAD: usize = 32;

/// How far [`apply_live`] came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Records that were applied, from the first on.
    pub done: usize,
    /// Why the next one was not. None: they all were.
    pub stop: Option<Stop>,
}

/// Why a record was not applied. Nothing of it was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// It empties or exchanges tables, or holds too many stripes: to be given to [`apply_alone`]
    /// behind the exclusive gate.
    ///
    /// [`apply_alone`]: super::apply_alone
    NeedsAlone,
    /// It is damaged, or a newer release wrote it.
    Malformed(DecodeError),
}

/// Applies records in order, each at once for whoever holds a stripe of it. The caller is inside the
/// shared side of the exclusive gate, and the only one who applies; `records` have ascending numbers
/// above all that were applied or are in the snapshot that was loaded, or are those again.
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

/// What is known of a record before its turn comes.
enum Ahead<'r> {
    /// It changes one key.
    Single(Effect<'r>, KeyHash),
    /// It is not looked at before.
    Unknown,
}

/// Decodes records of one effect and asks for the memory they will need.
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

/// A record of several effects, or of none, or one that can't be applied here.
fn apply_any(
    keyspace: &Keyspace,
    writer: &mut Writer,
    record: &Record<'_>,
    stripes: &mut Vec<StripeId>,
) -> Result<(), Stop> {
    let Record { stamp, mut effects } = *record;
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
                | Note::Completed(_),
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
            return Err(Stop::NeedsAlone);
        };
        stripes.push(StripeId::new(table, hash.stripe() as u16));
    }
    stripes.sort_unstable();
    stripes.dedup();
    if stripes.len() > STRIPES_MAX {
        return Err(Stop::NeedsAlone);
    }
    let recall = || Txn::recall_conflicts(keyspace, decoded.iter().map(|(effect, _)| effect));
    if effects_len > HELD_LEN_MAX {
        let keys = decoded.iter().filter_map(|(effect, _)| effect.key());
        apply_apart(keyspace, writer, record, (stripes, keys)).map_err(Stop::Malformed)?;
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

/// Applies a large record to its keys apart, then shows what came of it. Nobody else changes them meanwhile.
fn apply_apart<'k>(
    keyspace: &Keyspace,
    writer: &mut Writer,
    &Record { stamp, effects }: &Record<'_>,
    (stripes, keys): (&[StripeId], impl Iterator<Item = (Table, &'k [u8])>),
) -> Result<(), DecodeError> {
    let apart = Txn::replaying_several(keyspace, writer, stamp, stripes).set_apart(keys);
    apply(apart.keyspace(), &mut apart.writer(writer), stamp, effects)?;
    writer.now_ms = stamp.hlc.millis();
    let mut txn = Txn::replaying_several(keyspace, writer, stamp, stripes);
    txn.remember(effects)?;
    keyspace.sequencer().resume(stamp.lsn, stamp.hlc);
    txn.take_over(&apart, stamp);
    Ok(())
}

/// Adds the stripes of the keys that a record of another region speaks of.
fn add_stripes(
    keyspace: &Keyspace,
    mut effects: &[u8],
    stripes: &mut Vec<StripeId>,
) -> Result<(), Stop> {
    while !effects.is_empty() {
        let effect = Effect::decode(&mut effects).map_err(Stop::Malformed)?;
        let (table, bytes) = effect.key().ok_or(Stop::NeedsAlone)?;
        stripes.push(StripeId::new(table, keyspace.key(bytes).stripe() as u16));
    }
    Ok(())
}

/// Asks for the memory that effects of one record will need.
fn prefetch(keyspace: &Keyspace, effects: &[(Effect<'_>, Option<KeyHash>)], pinned: &Guard) {
    let mut keys = [None; AHEAD];
    for ((effect, hash), key) in effects.iter().zip(&mut keys) {
        *key = effect.key().map(|(table, _)| table).zip(*hash);
    }
    keyspace.prefetch_keys(keys, pinned);
}
