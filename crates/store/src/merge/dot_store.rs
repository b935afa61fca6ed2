//! The CRDT metadata of one stripe, by key.
//!
//! A [`Recent`] costs about 600 bytes before it holds anything, and during an outage there is one
//! for every key that was written. Small ones are therefore kept packed, in their snapshot
//! encoding, and decoded when their key is written again.
//!
//! Invariants: a key is stored in at most one form; an empty [`Recent`] is never stored, so a
//! deleted key costs nothing; `bytes` is the sum over all entries.

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::VersionVector;

use super::Recent;
use super::bytes::{Settling, preview_settle};
use crate::entry::size_class;
use crate::record::codec::{put_bytes, take_bytes};

/// Larger metadata stays decoded: every write to its key would copy all of it twice.
const PACKED_BYTES_MAX: usize = 2 << 10;
/// Packing starts above this many keys, so that a few hot counters never pay for it.
const DECODED_KEYS_MIN: usize = if cfg!(test) { 0 } else { 1 };
/// The fixed cost of a decoded entry: its slot here, its first B-tree node and its version vector.
const DECODED_OVERHEAD_BYTES: usize = 512;
/// A packed entry's share of the B-tree.
const PACKED_OVERHEAD_BYTES: usize = 32;

/// A map from keys to their [`Recent`] that counts its memory.
#[derive(Default)]
pub(crate) struct DotStore {
    decoded: BTreeMap<Box<[u8]>, Recent>,
    packed: BTreeSet<Packed>,
    bytes: usize,
}

impl DotStore {
    pub(crate) fn len(&self) -> usize {
        self.decoded.len() + self.packed.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Estimated heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.bytes
    }

    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        self.decoded.contains_key(key) || self.packed.contains(key)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Cow<'_, Recent>> {
        let unpacked = || self.packed.get(key).map(|packed| Cow::Owned(packed.unpack()));
        self.decoded.get(key).map(Cow::Borrowed).or_else(unpacked)
    }

    /// All keys, in no particular order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.decoded.keys().map(|key| &**key).chain(self.packed.iter().map(Packed::key))
    }

    /// All entries, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Cow<'_, Recent>)> {
        let decoded = self.decoded.iter().map(|(key, recent)| (&**key, Cow::Borrowed(recent)));
        decoded.chain(self.packed.iter().map(|packed| (packed.key(), Cow::Owned(packed.unpack()))))
    }

    /// Removes the metadata of a key and returns it, empty if there was none.
    pub(crate) fn take(&mut self, key: &[u8]) -> Recent {
        if let Some(recent) = self.decoded.remove(key) {
            self.bytes -= decoded_bytes(key, &recent);
            return recent;
        }
        let Some(packed) = self.packed.take(key) else { return Recent::default() };
        self.bytes -= packed.memory();
        packed.unpack()
    }

    /// Stores the metadata of a key that has none, usually after [`DotStore::take`].
    pub(crate) fn put(&mut self, key: &[u8], recent: Recent) {
        debug_assert!(!self.contains_key(key), "a key is stored once");
        if recent.is_empty() {
            return;
        }
        if self.decoded.len() + 1 > DECODED_KEYS_MIN && is_small(&recent) {
            let packed = Packed::new(key, &recent);
            self.bytes += packed.memory();
            self.packed.insert(packed);
        } else {
            self.bytes += decoded_bytes(key, &recent);
            self.decoded.insert(key.into(), recent);
        }
    }

    /// Changes the metadata of a key, which starts empty if there is none.
    pub(crate) fn update<T>(&mut self, key: &[u8], change: impl FnOnce(&mut Recent) -> T) -> T {
        let mut recent = self.take(key);
        let result = change(&mut recent);
        self.put(key, recent);
        result
    }

    /// Lets `keep` change each entry, and removes those for which it returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&[u8], &mut Recent) -> bool) {
        let DotStore { decoded, packed, .. } = std::mem::take(self);
        let unpacked = packed.into_iter().map(|packed| (packed.key().into(), packed.unpack()));
        for (key, mut recent) in decoded.into_iter().chain(unpacked) {
            if keep(&key, &mut recent) {
                self.put(&key, recent);
            }
        }
    }

    /// Drops the metadata that is causally stable, as [`Recent::settle`] does for one key.
    pub(crate) fn settle(&mut self, settled: &VersionVector) {
        let mut rest = Vec::new();
        self.packed.retain(|packed| {
            let (key, encoded) = packed.parts();
            match preview_settle(encoded, settled).expect("it was encoded here") {
                Settling::KeepsAll => return true,
                Settling::DropsAll => {}
                Settling::Unknown => rest.push((Box::from(key), packed.unpack())),
            }
            self.bytes -= packed.memory();
            false
        });
        // Survivors that are small get packed, which frees their slots for hotter keys.
        self.decoded.retain(|key, recent| {
            self.bytes -= decoded_bytes(key, recent);
            if recent.settle(settled) {
                return false;
            }
            if is_small(recent) {
                let packed = Packed::new(key, recent);
                self.bytes += packed.memory();
                self.packed.insert(packed);
                return false;
            }
            self.bytes += decoded_bytes(key, recent);
            true
        });
        for (key, mut recent) in rest {
            recent.settle(settled);
            self.put(&key, recent);
        }
        if self.is_empty() {
            debug_assert_eq!(self.bytes, 0, "all counted memory was released");
            // An emptied B-tree keeps its root node, which would pin an allocator page.
            *self = DotStore::default();
        }
    }
}

fn is_small(recent: &Recent) -> bool {
    recent.cells.memory() <= PACKED_BYTES_MAX
}

fn decoded_bytes(key: &[u8], recent: &Recent) -> usize {
    DECODED_OVERHEAD_BYTES + size_class(key.len()) + recent.cells.memory()
}

/// A length-prefixed key followed by its encoded [`Recent`]. Compares by the key alone.
struct Packed(Box<[u8]>);

impl Packed {
    fn new(key: &[u8], recent: &Recent) -> Packed {
        let mut bytes = Vec::with_capacity(key.len() + recent.cells.memory());
        put_bytes(&mut bytes, key);
        recent.encode(&mut bytes);
        // Copied because shrinking in place may keep the larger block.
        Packed(bytes[..].into())
    }

    fn parts(&self) -> (&[u8], &[u8]) {
        let mut rest = &*self.0;
        (take_bytes(&mut rest).expect("it was encoded here"), rest)
    }

    fn key(&self) -> &[u8] {
        self.parts().0
    }

    fn unpack(&self) -> Recent {
        Recent::of_bytes(self.parts().1).expect("it was encoded here")
    }

    fn memory(&self) -> usize {
        PACKED_OVERHEAD_BYTES + size_class(self.0.len())
    }
}

impl Borrow<[u8]> for Packed {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Ord for Packed {
    fn cmp(&self, other: &Packed) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for Packed {
    fn partial_cmp(&self, other: &Packed) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Packed {
    fn eq(&self, other: &Packed) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Packed {}

#[cfg(test)]
mod tests;
