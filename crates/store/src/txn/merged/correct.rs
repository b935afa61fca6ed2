//! Corrects tainted keys with another replica's state of them (ADR 76).
//!
//! Two replicas with equal version vectors have the same records and the same lineages. A key that
//! is not tainted on one of them therefore has the state that it should have on the other.

use std::collections::BTreeSet;

use trefoil_clock::{Shards, VersionVector};

use super::provisional::{recall_unconfirmed, writes_to_bytes};
use super::{IncomingValues, OutgoingSample, catch_up};
use crate::crdt::effects::KeyWrite;
use crate::crdt::{
    CrdtState, DotMap, KeyName, ProvisionalWrite, WriteList, clock_of_bytes, clock_to_bytes,
};
use crate::key::Key;
use crate::keyspace::Keyspace;
use crate::record::codec::{TABLES, Table, put_bytes, take_byte, take_bytes};
use crate::record::{DecodeError, Effect, Note};
use crate::txn::{DetachedValue, StripeId, Txn, Writer};

/// A request names at most this many keys, and a sample ends with the key that exceeds this size.
const KEYS_MAX: usize = 1_024;
const BYTES_MAX: usize = 4 << 20;

/// A replica's request for the state of its tainted keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRequest {
    /// The requester's version vector in their partitions, which the sample must include.
    clock: VersionVector,
    keys: Vec<KeyName>,
}

impl KeyRequest {
    /// The most keys that a request names.
    pub const KEYS_MAX: usize = KEYS_MAX;

    /// The request for the first of these `keys`, if there are any.
    #[must_use]
    pub fn new(keyspace: &Keyspace, mut keys: Vec<KeyName>) -> Option<KeyRequest> {
        let mut bytes = 0;
        keys.truncate(KEYS_MAX);
        keys.retain(|key| {
            bytes += key.1.len();
            bytes - key.1.len() < BYTES_MAX
        });
        let mut request = KeyRequest { clock: VersionVector::default(), keys };
        request.clock = keyspace.clock_within(request.shards(keyspace));
        (!request.keys.is_empty()).then_some(request)
    }

    /// The partitions of its keys, and the common one.
    #[must_use]
    pub fn shards(&self, keyspace: &Keyspace) -> Shards {
        let partition_of = |(_, key): &KeyName| keyspace.shard_of(keyspace.key(key).stripe());
        Shards::COMMON.with(self.keys.iter().map(partition_of).collect())
    }

    /// Encodes it for a peer.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, &clock_to_bytes(&self.clock));
        for (table, key) in &self.keys {
            bytes.push(*table);
            put_bytes(&mut bytes, key);
        }
        bytes
    }

    /// Decodes [`KeyRequest::to_bytes`].
    ///
    /// # Errors
    /// The bytes are malformed, or name too many keys.
    pub fn of_bytes(mut bytes: &[u8]) -> Result<KeyRequest, DecodeError> {
        let (clock, mut keys) = (clock_of_bytes(take_bytes(&mut bytes)?)?, Vec::new());
        while !bytes.is_empty() {
            let table = take_byte(&mut bytes)?;
            if table >= TABLES || keys.len() == KEYS_MAX {
                return Err(DecodeError::NotAValue);
            }
            keys.push((table, take_bytes(&mut bytes)?.into()));
        }
        Ok(KeyRequest { clock, keys })
    }

    /// Samples the keys. A value above `piece_len` bytes will travel in pieces. `None` while this
    /// replica lacks records of the requester. The caller merges.
    #[must_use]
    pub fn sample(
        &self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        piece_len: usize,
    ) -> Option<OutgoingSample> {
        let (crdt, partitions) = (keyspace.crdt()?, self.shards(keyspace));
        if !crdt.clock_within(partitions).includes(&self.clock) {
            return None;
        }
        let stripe =
            |(table, key): &KeyName| StripeId::new(*table, keyspace.key(key).stripe() as u16);
        let mut txn =
            Txn::several(keyspace, writer, 0, &mut self.keys.iter().map(stripe).collect());
        let known = crdt.known();
        let (clock, lsn) =
            keyspace.sequencer().at_last_lsn(|lsn| (known.clock_within(partitions), lsn));
        drop(known);
        // A write that is not judged yet may have tainted any of the keys.
        if !crdt.provisional.read(WriteList::suspect).among(partitions).is_empty() {
            return None;
        }
        let mut states = Vec::new();
        let mut bytes = 0;
        for name @ (table, key) in &self.keys {
            let key = keyspace.key(key);
            txn.table = *table;
            if bytes >= BYTES_MAX
                || !keyspace.serves(key.stripe() as u16)
                || !txn.is_in_step(crdt, &key)
            {
                continue;
            }
            if crdt.provisional.is_tainted(crdt.partition_of(key.stripe()), (*table, key.bytes())) {
                states.push((name, None));
                continue;
            }
            let dots = txn.with_dots(crdt, &key, DotMap::to_bytes);
            let dots = dots.unwrap_or_else(|| DotMap::default().to_bytes());
            let value = txn.look_up(&key).and_then(|(_, it)| DetachedValue::of_entry(it));
            bytes += dots.len() + value.as_ref().map_or(0, DetachedValue::memory);
            states.push((name, Some((dots, value))));
        }
        drop(txn);
        let stable = keyspace.standing()?.stable.within(partitions);
        let mut sample = OutgoingSample::new(lsn, &clock, &stable, piece_len);
        for (name, state) in states {
            match state {
                Some((dots, value)) => sample.add(name, &dots, value),
                None => sample.add_tainted(name),
            }
        }
        Some(sample)
    }
}

/// A decoded [`Note::Sample`].
pub struct KeyStates<'r> {
    /// The sender's version vector in the keys' partitions.
    pub clock: VersionVector,
    /// Its stable frontier, which the receiver must adopt before it takes the keys.
    pub stable: VersionVector,
    states: Vec<(DotMap, Effect<'r>)>,
    /// The keys that are tainted on the sender too.
    pub tainted: BTreeSet<KeyName>,
}

impl<'r> KeyStates<'r> {
    /// Decodes and validates the fields of the note.
    ///
    /// # Errors
    /// They are malformed.
    pub fn decode(clock: &[u8], stable: &[u8], mut effects: &'r [u8]) -> Result<Self, DecodeError> {
        let (clock, stable) = (clock_of_bytes(clock)?, clock_of_bytes(stable)?);
        let latest = clock.ends().map(|end| end.stamp).max().unwrap_or_default();
        let (mut states, mut tainted) = (Vec::new(), BTreeSet::new());
        while !effects.is_empty() {
            match Effect::decode(&mut effects)? {
                Effect::Note(Note::Unchanged { table, key }) => {
                    tainted.insert((table, key.into()));
                }
                Effect::Note(Note::Remembered { table, key, dots }) => {
                    let (dots, effect) = (DotMap::of_bytes(dots)?, Effect::decode(&mut effects)?);
                    let is_whole = matches!(
                        effect,
                        Effect::PutString { .. }
                            | Effect::PutCollection { .. }
                            | Effect::Delete { .. }
                            | Effect::Note(Note::Piece { .. })
                    );
                    if !is_whole || effect.key() != Some((table, key)) {
                        return Err(DecodeError::NotAPut);
                    }
                    dots.whole(KeyWrite::of(&effect).into_places().collect()).check(latest)?;
                    states.push((dots, effect));
                }
                _ => return Err(DecodeError::NotAPut),
            }
        }
        Ok(KeyStates { clock, stable, states, tainted })
    }

    /// Replaces the tainted keys whose stripes have exactly the sender's records, and returns their
    /// number. `incoming` has the pieces that came before the sample. The caller merges.
    pub fn install(
        self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        incoming: &mut IncomingValues,
    ) -> usize {
        let Some(crdt) = keyspace.crdt() else { return 0 };
        let mut count = 0;
        for (dots, effect) in self.states {
            let Some((table, name)) = effect.key() else { continue };
            let key = keyspace.key(name);
            let mut txn = Txn::single_in_table(keyspace, writer, table, &key);
            let about = crdt.about(key.stripe());
            if !crdt.provisional.is_tainted(crdt.partition_of(key.stripe()), (table, name))
                || crdt.clock_within(about) != self.clock.within(about)
                || !txn.is_in_step(crdt, &key)
            {
                continue;
            }
            if let Effect::Note(Note::Piece { .. }) = effect {
                let version = txn.look_up(&key).map(|(_, entry)| entry.version());
                let Some(value) = incoming.take(&self.clock, &(table, name.into()), version) else {
                    continue;
                };
                txn.log_correction(crdt, &key, dots);
                txn.put_incoming(&key, value);
            } else {
                txn.log_correction(crdt, &key, dots);
                txn.log_and_replay(&key, &effect);
            }
            count += 1;
            txn.commit();
        }
        incoming.clear(keyspace);
        count
    }
}

/// Declares the local state of a tainted key correct, because no replica has a better one.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn keep_tainted(keyspace: &Keyspace, writer: &mut Writer, (table, name): &KeyName) {
    let crdt = keyspace.crdt().expect("a keyspace of several regions");
    let key = keyspace.key(name);
    let mut txn = Txn::single_in_table(keyspace, writer, *table, &key);
    let dots = txn.with_dots(crdt, &key, DotMap::clone).unwrap_or_default();
    txn.log_correction(crdt, &key, dots);
    txn.commit();
}

impl Txn<'_> {
    /// Whether a key's stripe has no records from an unfinished state transfer.
    fn is_in_step(&self, crdt: &CrdtState, key: &Key<'_>) -> bool {
        let own = crdt.clock_within(crdt.about(key.stripe()));
        crdt.keys(self.table, key.stripe()).clock(&own) == own
    }

    /// Opens the record that corrects a key, and sets its metadata. The value follows.
    fn log_correction(&mut self, crdt: &CrdtState, key: &Key<'_>, mut dots: DotMap) {
        let stable = crdt.known().stable.clone();
        dots.compact(&stable);
        let (table, name) = (self.table, key.bytes());
        let writes = crdt.provisional.corrected(crdt.partition_of(key.stripe()), (table, name));
        let bytes = (dots.to_bytes(), writes_to_bytes(&writes));
        self.begin_unreplicated(bytes.0.len() + bytes.1.len() + 64);
        Note::Corrected { table, key: name, dots: &bytes.0, writes: &bytes.1 }
            .encode(self.writer.log.effects());
        self.note_invisible_merge(crdt, key.stripe());
        self.set_corrected(crdt, (table, key), dots, writes);
    }

    fn set_corrected(
        &mut self,
        crdt: &CrdtState,
        (table, key): (Table, &Key<'_>),
        dots: DotMap,
        writes: Vec<ProvisionalWrite>,
    ) {
        self.table = table;
        let at = self.stamp.expect("a correction has a record").lsn;
        crdt.provisional.replace(crdt.partition_of(key.stripe()), (table, key.bytes()), at, writes);
        if !self.is_recalled(crdt, key.bytes()) {
            let mut keys = crdt.keys(table, key.stripe());
            catch_up(crdt, &mut keys, Some(key.bytes()));
            keys.known.update(key.bytes(), |stored| *stored = dots);
        }
    }

    /// Updates the metadata for a replayed record without a dot. `rest` follows its first note.
    pub(super) fn remember_unreplicated(
        &mut self,
        crdt: &CrdtState,
        mut rest: &[u8],
    ) -> Result<(), DecodeError> {
        match (!rest.is_empty()).then(|| Effect::decode(&mut rest)).transpose()? {
            Some(Effect::Note(Note::Unconfirmed { confirmed, writes })) => {
                recall_unconfirmed(crdt, confirmed, writes)?;
            }
            Some(Effect::Note(Note::Corrected { table, key, dots, writes })) => {
                let (dots, writes) =
                    (DotMap::of_bytes(dots)?, ProvisionalWrite::decode_all(writes)?);
                self.set_corrected(crdt, (table, &self.keyspace.key(key)), dots, writes);
            }
            _ => {}
        }
        Ok(())
    }
}
