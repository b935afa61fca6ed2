//! A key together with its hash slot and its place in the index, which are computed once.

use rapidhash::v3::{RapidSecrets, rapidhash_v3_micro_inline};
use trefoil_clock::{SHARDS, ShardId};

use crate::index::TAG_BITS;
use crate::slot::slot_of;

/// The number of stripes in a table. A stripe is 16 hash slots under one lock.
pub const STRIPES: usize = 1_024;

const SLOTS_PER_STRIPE_BITS: u32 = 4;
const STRIPES_PER_SHARD: usize = STRIPES / SHARDS as usize;

/// The shard that a stripe belongs to, if the data is sharded.
#[inline]
#[must_use]
pub fn shard_of_stripe(stripe: usize) -> ShardId {
    ShardId((stripe / STRIPES_PER_SHARD) as u32 + 1)
}

/// The shard that a hash slot (see [`crate::slot`]) belongs to.
#[inline]
#[must_use]
pub fn shard_of_slot(slot: u16) -> ShardId {
    shard_of_stripe(usize::from(slot >> SLOTS_PER_STRIPE_BITS))
}

/// The stripe of a key whose hash is not needed.
pub(crate) fn stripe_of_key(key: &[u8]) -> usize {
    usize::from(slot_of(key) >> SLOTS_PER_STRIPE_BITS)
}

/// A key as command handlers use it: its bytes and its location in the keyspace.
///
/// The key's `place` orders the keys of a stripe by slot, then by hash. Its upper 4 bits are the
/// slot within the stripe, and the other 60 are the upper bits of the hash. Its `tag` consists of
/// the lowest bits of the hash.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    bytes: &'a [u8],
    hash: KeyHash,
}

/// The values computed from a key, without its bytes. They are kept while a batch is prefetched.
#[derive(Clone, Copy, Debug)]
pub struct KeyHash {
    place: u64,
    slot: u16,
    tag: u16,
}

/// Hashes keys with a secret seed, so that clients cannot choose colliding keys.
#[derive(Clone, Copy)]
pub struct KeyHasher {
    secrets: RapidSecrets,
}

impl KeyHasher {
    /// Creates a hasher. The seed need not be persisted, because nothing on disk depends on it.
    #[must_use]
    pub const fn new(seed: u64) -> KeyHasher {
        KeyHasher { secrets: RapidSecrets::seed(seed) }
    }

    /// Computes the slot, place and tag of a key.
    #[inline]
    #[must_use]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        let hash = rapidhash_v3_micro_inline::<true, false>(bytes, &self.secrets);
        let slot = slot_of(bytes);
        let tag = hash as u16 & ((1 << TAG_BITS) - 1);
        let hash = KeyHash {
            place: (u64::from(slot) << (64 - SLOTS_PER_STRIPE_BITS))
                | (hash >> SLOTS_PER_STRIPE_BITS),
            slot,
            tag: if tag == 0 { 1 } else { tag },
        };
        Key { bytes, hash }
    }

    /// Hashes bytes that are not a key, such as a field or a member.
    #[inline]
    #[must_use]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        rapidhash_v3_micro_inline::<true, false>(bytes, &self.secrets)
    }
}

impl<'a> Key<'a> {
    /// Rebuilds a key without hashing it again. `hash` must have been computed from `bytes`.
    #[inline]
    #[must_use]
    pub fn hashed(bytes: &'a [u8], hash: KeyHash) -> Key<'a> {
        Key { bytes, hash }
    }

    /// The values computed from the key's bytes.
    #[inline]
    #[must_use]
    pub fn hash(&self) -> KeyHash {
        self.hash
    }

    /// The bytes of the key.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The slot of the key, `0..16384`.
    #[inline]
    #[must_use]
    pub fn slot(&self) -> u16 {
        self.hash.slot
    }

    /// The stripe of the key, `0..STRIPES`.
    #[inline]
    #[must_use]
    pub fn stripe(&self) -> usize {
        usize::from(self.hash.slot >> SLOTS_PER_STRIPE_BITS)
    }

    /// The key's sort position within its stripe; see [`Key`].
    #[inline]
    pub(crate) fn place(&self) -> u64 {
        self.hash.place
    }

    /// The hash bits that the index stores beside the pointer. The tag is never 0.
    #[inline]
    pub(crate) fn tag(&self) -> u16 {
        self.hash.tag
    }
}

impl KeyHash {
    /// The slot of the key, `0..16384`.
    #[inline]
    #[must_use]
    pub fn slot(&self) -> u16 {
        self.slot
    }

    /// The stripe of the key, `0..STRIPES`.
    #[inline]
    pub(crate) fn stripe(&self) -> usize {
        usize::from(self.slot >> SLOTS_PER_STRIPE_BITS)
    }

    #[inline]
    pub(crate) fn place(&self) -> u64 {
        self.place
    }

    #[inline]
    pub(crate) fn tag(&self) -> u16 {
        self.tag
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_one_slot_are_neighbours_in_place() {
        let hasher = KeyHasher::new(7);
        let a = hasher.key(b"{t}1");
        let b = hasher.key(b"{t}2");
        assert_eq!(a.stripe(), b.stripe());
        assert_eq!(a.place() >> 60, b.place() >> 60);
        assert_ne!(a.place(), b.place());
        assert_eq!(a.place() >> 60, u64::from(a.slot() & 15));
    }
}
