//! What is slow about merging is memory: that of the next records is asked for while the earlier ones are merged.

use crate::key::KeyHash;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{Effect, Note};

/// Records that are looked at before the first of them is merged.
const AHEAD: usize = 16;

/// Asks for the memory that the first of these notes of another region will need. So many bytes they are.
pub fn prefetch_told(keyspace: &Keyspace, told: &[u8]) -> usize {
    let (mut rest, mut keys) = (told, [None; AHEAD]);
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
    told.len() - rest.len()
}

/// The first key that a record speaks of.
fn key_of(keyspace: &Keyspace, note: &Note<'_>) -> Option<(Table, KeyHash)> {
    let Note::Merged { effects, .. } = note else { return None };
    let effect = Effect::decode(&mut &effects[..]).ok()?;
    effect.key().map(|(table, key)| (table, keyspace.key(key).hash()))
}
