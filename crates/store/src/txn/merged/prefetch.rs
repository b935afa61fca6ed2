//! Prefetching for the merger. Merging is dominated by cache misses, so the keys of upcoming
//! records are prefetched while earlier ones are merged.

use crate::key::KeyHash;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{Effect, Note};

/// Number of records prefetched as one batch.
const AHEAD: usize = 16;

/// Prefetches the memory that the first notes in `received`, from another region, will need.
/// Returns how many bytes of `received` it has covered.
pub fn prefetch_received(keyspace: &Keyspace, received: &[u8]) -> usize {
    let (mut rest, mut keys) = (received, [None; AHEAD]);
    for key in &mut keys {
        let Ok(Effect::Note(note)) = Effect::decode(&mut rest) else { break };
        *key = key_of(keyspace, &note);
        key.iter().for_each(|&(table, hash)| keyspace.prefetch_stripe_in_table(table, hash));
    }
    keyspace.prefetch_keys(keys, &crossbeam_epoch::pin());
    if let Some(crdt) = keyspace.crdt() {
        keys.iter()
            .flatten()
            .for_each(|(table, hash)| crdt.prefetch_deferred(*table, hash.stripe()));
    }
    received.len() - rest.len()
}

/// The first key that a record touches.
fn key_of(keyspace: &Keyspace, note: &Note<'_>) -> Option<(Table, KeyHash)> {
    let Note::Merged { effects, .. } = note else { return None };
    let mut rest = *effects;
    if Note::is_provisional(rest) {
        Effect::decode(&mut rest).ok()?;
    }
    let effect = Effect::decode(&mut rest).ok()?;
    effect.key().map(|(table, key)| (table, keyspace.key(key).hash()))
}
