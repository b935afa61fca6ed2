//! Adds and removes the keys of slots that move between shards.
//!
//! An imported effect is logged under a local LSN and then replayed, so followers and recovery
//! treat it like any other record. A large collection arrives, and is logged, in parts.
//!
//! These records start with [`MOVED`], so that the changes feed can tell them from writes.

use trefoil_clock::Shards;

use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::record::codec::{TABLES, Table, set_table};
use crate::record::{DecodeError, Effect, Note};
use crate::stripe::place_of;

use super::{Mode, StripeId, Touch, Txn, Writer};

/// Followers apply a record of up to this size in place.
const RECORD_LEN: usize = 15 << 10;
const DELETES_PER_RECORD: usize = 256;
/// Marks a record that only changes where keys are stored.
const MOVED: Note<'static> = Note::Spans { shards: Shards::NONE };

/// Applies and logs another shard's effects. `tables` maps its tables to local ones. The caller is
/// the leader, inside the exclusive gate.
///
/// # Errors
/// An effect is malformed, or does not change a key in one of `stripes`. Earlier ones were applied.
pub fn import_effects(
    keyspace: &Keyspace,
    writer: &mut Writer,
    tables: &[Table; TABLES as usize],
    stripes: &std::ops::Range<u16>,
    mut effects: &[u8],
) -> Result<(), DecodeError> {
    let mut take = || {
        let before = effects;
        if before.is_empty() {
            return Ok(None);
        }
        let effect = Effect::decode(&mut effects)?;
        let keyed = effect.key().filter(|_| !matches!(effect, Effect::Note(_)));
        let (table, name) = keyed.ok_or(DecodeError::NotAValue)?;
        let key = keyspace.key(name);
        let stripe = StripeId::new(tables[usize::from(table)], key.stripe() as u16);
        if !stripes.contains(&stripe.stripe) {
            return Err(DecodeError::NotAValue);
        }
        Ok(Some((stripe, key, effect, &before[..before.len() - effects.len()])))
    };
    let mut next = take();
    while let Some((stripe, ..)) = next? {
        let mut txn = Txn::importing(keyspace, writer, stripe);
        while let Ok(Some((_, key, effect, encoded))) = next {
            let record = txn.writer.log.effects();
            let start = record.len();
            record.extend_from_slice(encoded);
            set_table(&mut record[start..], stripe.table);
            txn.replay(&key, &effect, Touch::Again);
            next = take();
            let room = RECORD_LEN.saturating_sub(txn.record_len());
            if !matches!(next, Ok(Some((at, .., more))) if at == stripe && more.len() <= room) {
                break;
            }
        }
        txn.writer.log.finish();
    }
    Ok(())
}

/// Deletes some keys of a stripe in one record. Returns false if it had none.
pub fn purge_step(keyspace: &Keyspace, writer: &mut Writer, stripe: StripeId) -> bool {
    if !keyspace.has_table(stripe.table) {
        return false;
    }
    let mut txn = Txn::several(keyspace, writer, 0, &mut vec![stripe]);
    txn.select_table(stripe.table);
    let (mut names, mut next) = (Vec::<Box<[u8]>>::new(), Some(0));
    while let Some(place) = next.filter(|_| names.len() < DELETES_PER_RECORD) {
        let index = &txn.held(stripe.stripe).state().index;
        next = index.visit_bucket(place, place_of(keyspace.hasher()), |pointer| {
            names.push(Entry::from_pointer(pointer).key().into());
        });
    }
    if !names.is_empty() {
        txn.begin(names.len() * 32);
        MOVED.encode(txn.writer.log.effects());
    }
    for name in &names {
        txn.delete(&keyspace.key(name));
    }
    txn.commit();
    !names.is_empty()
}

impl<'a> Txn<'a> {
    /// Locks a stripe and opens a record, which the caller fills and finishes.
    fn importing(keyspace: &'a Keyspace, writer: &'a mut Writer, stripe: StripeId) -> Txn<'a> {
        let mut txn = Txn::new(keyspace, writer, 0);
        txn.assert_may_change();
        (txn.mode, txn.table) = (Mode::Replaying, stripe.table);
        txn.first = Some(keyspace.hold(stripe.table, stripe.stripe));
        txn.begin(RECORD_LEN);
        MOVED.encode(txn.writer.log.effects());
        txn
    }
}
