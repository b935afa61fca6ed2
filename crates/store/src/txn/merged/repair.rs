//! Reads and replaces one key's stored value, for `trefoil repair`.
//!
//! Replicas that have applied the same writes to a key must store the same value. If one does not,
//! its value is replaced in place. That record has no dot and is not sent to other replicas, so it
//! cannot compete with a concurrent write or undo a delete. Deciding which value is right, and
//! proving that the histories are equal, is the caller's job (ADR 25).

use crate::catalog::Namespace;
use crate::crdt::effects::KeyWrite;
use crate::crdt::{CrdtState, DotMap};
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::record::{Cause, DecodeError, Effect};
use crate::txn::{DetachedValue, Touch, Txn};

use super::catch_up;
use super::inspect::ValueHash;

/// One replica's state of a key at one moment.
pub struct KeySample {
    /// Differs in a later sample if a write to the key was applied in between, even one without a
    /// visible effect. Some writes to other keys of the stripe change it too.
    pub token: String,
    hash: Option<ValueHash>,
    value: Option<DetachedValue>,
}

impl KeySample {
    /// The hash by which the scrub compares the key, or `None` if the key does not exist.
    pub fn digest(&mut self) -> Option<u64> {
        let hash = self.hash.as_mut()?;
        std::iter::repeat_with(|| hash.step(&mut 0)).find_map(|finished| finished)
    }

    /// The payload for [`Txn::repair`]: an effect that stores or deletes the key, and a checksum.
    #[must_use]
    pub fn payload(&self, key: &[u8]) -> Vec<u8> {
        let mut payload = Vec::new();
        match &self.value {
            Some(value) => value.encode(0, key, &mut payload),
            None => Effect::Delete { table: 0, key, cause: Cause::Command }.encode(&mut payload),
        }
        payload.extend_from_slice(&fnv(&payload).to_le_bytes());
        payload
    }
}

/// The 64-bit FNV-1a hash.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The token of a key in a locked stripe. A missing key has the version of the last delete.
pub(super) fn token_of(keyspace: &Keyspace, table: Table, stripe: usize, version: u64) -> String {
    let crdt = keyspace.crdt().expect("a keyspace with CRDT state");
    let unseen = crdt.keys(table, stripe).last_invisible_merge;
    // A lineage decides which records count, so it is like a write to every key.
    let lineages = keyspace.catalog().version(Namespace::Primaries);
    // LSNs can be reused after a failover, which also changes the origin.
    format!("{}-{version}-{}-{lineages}", crdt.own.origin().0, unseen.0)
}

impl<'a> Txn<'a> {
    /// Samples a key without expiring it.
    ///
    /// # Panics
    /// The keyspace has no CRDT state.
    pub fn sample(&mut self, key: &Key<'_>) -> KeySample {
        let entry = self.look_up(key).map(|(_, entry)| entry);
        let hash = entry.map(|entry| ValueHash::start(self.keyspace, self.table, entry, &mut 0));
        let value = entry.and_then(DetachedValue::of_entry);
        KeySample { token: self.token(key), hash, value }
    }

    /// Replaces a key with another replica's [`KeySample::payload`], as this transaction's only
    /// change. Returns false without a change if `token` is outdated or the key has unstable
    /// writes.
    ///
    /// # Errors
    /// The payload is damaged or belongs to another key; nothing was changed.
    ///
    /// # Panics
    /// The keyspace has no CRDT state.
    pub fn repair(
        &mut self,
        key: &Key<'_>,
        token: &[u8],
        payload: &[u8],
    ) -> Result<bool, DecodeError> {
        let effect = self.decode_payload(key, payload)?;
        if self.token(key).as_bytes() != token || !self.is_stable(key) {
            return Ok(false);
        }
        self.begin_unreplicated(payload.len() + 16);
        // Replaying a delete logs it, but replaying a put does not.
        if !matches!(effect, Effect::Delete { .. }) {
            self.encode(&effect);
        }
        Ok(self.replay(key, &effect, Touch::Again))
    }

    /// Invalidates the tokens of a stripe's keys. The current record may have written one of them
    /// without changing it here, for example by deleting a key that this replica had lost.
    pub(super) fn note_invisible_merge(&self, crdt: &CrdtState, stripe: usize) {
        if let Some(stamp) = self.stamp {
            crdt.keys(self.table, stripe).last_invisible_merge = stamp.lsn;
        }
    }

    fn crdt(&self) -> &'a CrdtState {
        self.keyspace.crdt().expect("a keyspace of several regions")
    }

    fn token(&mut self, key: &Key<'_>) -> String {
        let version = match self.look_up(key) {
            Some((_, entry)) => entry.version(),
            None => self.held(key.stripe() as u16).state().last_delete,
        };
        token_of(self.keyspace, self.table, key.stripe(), version)
    }

    /// Whether the key has no metadata besides stable siblings. Other metadata can hold a copy
    /// of the wrong value, which the next merge would bring back.
    fn is_stable(&self, key: &Key<'_>) -> bool {
        let crdt = self.crdt();
        let mut keys = crdt.keys(self.table, key.stripe());
        catch_up(crdt, &mut keys, Some(key.bytes()));
        let Some(dots) = keys.known.get(key.bytes()) else { return true };
        let mut compacted = DotMap::clone(&dots);
        compacted.compact(&keys.clock(&crdt.clock()));
        compacted == *dots && dots.has_only_siblings()
    }

    /// Validates a payload like a remote record, and moves its effect to the selected table.
    fn decode_payload<'p>(
        &self,
        key: &Key<'_>,
        payload: &'p [u8],
    ) -> Result<Effect<'p>, DecodeError> {
        let (mut bytes, checksum) = payload.split_last_chunk().ok_or(DecodeError::Truncated)?;
        if fnv(bytes) != u64::from_le_bytes(*checksum) || self.check_room([bytes.len()]).is_err() {
            return Err(DecodeError::NotAValue);
        }
        let mut effect = Effect::decode(&mut bytes)?;
        match &mut effect {
            Effect::PutString { table, key: name, .. }
            | Effect::PutCollection { table, key: name, .. }
            | Effect::Delete { table, key: name, .. }
                if *name == key.bytes() && bytes.is_empty() =>
            {
                *table = self.table;
            }
            _ => return Err(DecodeError::NotAPut),
        }
        let latest = self.keyspace.sequencer().last().hlc;
        DotMap::default().whole(KeyWrite::of(&effect).into_places().collect()).check(latest)?;
        Ok(effect)
    }
}
