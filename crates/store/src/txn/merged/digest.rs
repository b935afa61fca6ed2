//! Checks that two regions hold the same data by comparing digests of a stripe: its key names and a
//! hash of each value.
//!
//! Both regions keep accepting writes. A comparison is valid only if the receiver has every record
//! that the sender had, and has made no change to the stripe that the sender had not seen.

use std::collections::BTreeMap;

use trefoil_clock::{Lsn, VersionVector};

use crate::crdt::effects::KeyWrite;
use crate::crdt::{clock_of_bytes, clock_to_bytes};
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::record::codec::{Table, put_bytes, take_bytes};
use crate::record::{DecodeError, Effect, Note};
use crate::txn::DetachedValue;

/// The result of a comparison.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Comparison {
    /// The stripes are equal.
    Same,
    /// The first key found to differ.
    Differs(Box<[u8]>),
    /// This region lacks records that the sender had. Compare again later.
    TooEarly,
    /// The stripe has local changes that the sender had not seen. Request a new digest.
    Changed,
}

/// The keys and value hashes of a stripe.
struct Digest {
    clock: VersionVector,
    /// The last record that changed the stripe.
    newest: Lsn,
    keys: BTreeMap<Box<[u8]>, u64>,
}

impl Digest {
    /// The caller must ensure that no exclusive transaction runs concurrently.
    fn of(keyspace: &Keyspace, table: Table, stripe: u16) -> Digest {
        let crdt = keyspace.crdt().expect("a keyspace of several regions");
        let held = keyspace.hold(table, stripe);
        let clock = crdt.clock_within(crdt.about(stripe.into()));
        let clock = crdt.keys(table, stripe.into()).clock(&clock);
        let (mut newest, mut values) = (held.state().last_delete, Vec::new());
        held.state().index.for_each(|pointer| {
            let entry = Entry::from_pointer(pointer);
            newest = newest.max(entry.version());
            values.push((Box::<[u8]>::from(entry.key()), DetachedValue::of_entry(entry)));
        });
        drop(held);
        let number = |(key, value): (Box<[u8]>, Option<DetachedValue>)| {
            let number = value.map_or(0, |value| number(&value));
            (key, number)
        };
        Digest { clock, newest: Lsn(newest), keys: values.into_iter().map(number).collect() }
    }
}

/// Hashes a value independently of its in-memory layout.
pub(super) fn number(value: &DetachedValue) -> u64 {
    let mut bytes = Vec::new();
    value.encode(0, b"", &mut bytes);
    let effect = Effect::decode(&mut &bytes[..]).expect("the effect was encoded above");
    let mut places: Vec<_> = KeyWrite::of(&effect).into_places().collect();
    places.sort();
    bytes.clear();
    for (place, held) in &places {
        put_bytes(&mut bytes, &place.to_bytes());
        put_bytes(&mut bytes, held.as_deref().unwrap_or_default());
    }
    fnv(&bytes)
}

/// The 64-bit FNV-1a hash.
pub(super) fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// A key with a hash of its value and deadline.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeyDigest {
    /// The key's database.
    pub db: u8,
    /// The key's name.
    pub key: Box<[u8]>,
    /// The hash, which does not depend on the value's layout in memory.
    pub digest: u64,
}

/// The keys of a stripe in all databases, sorted. The caller holds the shared side of the exclusive
/// gate.
///
/// # Panics
/// The keyspace has no CRDT state.
#[must_use]
pub fn key_digests(keyspace: &Keyspace, stripe: u16) -> Vec<KeyDigest> {
    let mut digests = Vec::new();
    for table in keyspace.tables() {
        let (db, keys) = (keyspace.db_of(table), Digest::of(keyspace, table, stripe).keys);
        digests.extend(keys.into_iter().map(|(key, digest)| KeyDigest { db, key, digest }));
    }
    digests.sort();
    digests
}

/// One hash for the result of [`key_digests`].
#[must_use]
pub fn stripe_digest(keys: &[KeyDigest]) -> u64 {
    let mut bytes = Vec::new();
    for KeyDigest { db, key, digest } in keys {
        bytes.push(*db);
        put_bytes(&mut bytes, key);
        bytes.extend_from_slice(&digest.to_le_bytes());
    }
    fnv(&bytes)
}

/// Appends a stripe's digest to `out` as a [`Note::Digest`]. The caller must ensure that no
/// exclusive transaction runs concurrently.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn encode_stripe_digest(keyspace: &Keyspace, table: Table, stripe: u16, out: &mut Vec<u8>) {
    let Digest { clock, keys, .. } = Digest::of(keyspace, table, stripe);
    let mut bytes = Vec::new();
    for (key, number) in &keys {
        put_bytes(&mut bytes, key);
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    Note::Digest { table, stripe, clock: &clock_to_bytes(&clock), keys: &bytes }.encode(out);
}

/// Compares another region's digest with the local stripe. The caller must ensure that no exclusive
/// transaction runs concurrently.
///
/// # Errors
///
/// The note is corrupt or is not a digest.
///
/// # Panics
///
/// The keyspace is in single-leader mode.
pub fn compare(keyspace: &Keyspace, note: &Note<'_>) -> Result<Comparison, DecodeError> {
    let &Note::Digest { table, stripe, clock, mut keys } = note else {
        return Err(DecodeError::NotAPut);
    };
    let clock = clock_of_bytes(clock)?;
    if !keyspace.clock().includes(&clock) {
        return Ok(Comparison::TooEarly);
    }
    let mut own = Digest::of(keyspace, table, stripe);
    let about =
        keyspace.crdt().expect("digests are compared only with CRDT state").about(stripe.into());
    if keyspace.reached_by(&clock, about).is_none_or(|reached| own.newest >= reached) {
        return Ok(Comparison::Changed);
    }
    while !keys.is_empty() {
        let key = take_bytes(&mut keys)?;
        let (number, rest) = keys.split_first_chunk().ok_or(DecodeError::Truncated)?;
        keys = rest;
        if own.keys.remove(key) != Some(u64::from_le_bytes(*number)) {
            return Ok(Comparison::Differs(key.into()));
        }
    }
    // Any remaining key exists only in this region.
    Ok(own.keys.pop_first().map_or(Comparison::Same, |(key, _)| Comparison::Differs(key)))
}
