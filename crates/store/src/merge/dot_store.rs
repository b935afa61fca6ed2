//! The CRDT metadata of one stripe, by key.
//!
//! A [`Recent`] costs about 600 bytes before it holds anything, and during an outage there is one
//! for every key that was written. Small ones are therefore kept packed, in their snapshot
//! encoding, and decoded when their key is written again.
//!
//! Invariants: a key is stored in at most one form; an empty [`Recent`] is never stored, so a
//! deleted key costs nothing; `bytes` is the sum over the decoded entries.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trefoil_clock::VersionVector;

use super::Recent;
use super::arena_map::ArenaMap;
use super::bytes::{Settling, preview_settle};
use crate::entry::size_class;

/// Larger metadata stays decoded: every write to its key would copy all of it twice.
const PACKED_BYTES_MAX: usize = 2 << 10;
/// Packing starts above this many keys, so that a few hot counters never pay for it.
const DECODED_KEYS_MIN: usize = if cfg!(test) { 0 } else { 1 };
/// The fixed cost of a decoded entry: its slot here, its first B-tree node and its version vector.
const DECODED_OVERHEAD_BYTES: usize = 512;

/// A map from keys to their [`Recent`] that counts its memory.
#[derive(Default)]
pub(crate) struct DotStore {
    decoded: BTreeMap<Box<[u8]>, Recent>,
    packed: ArenaMap,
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
        self.bytes + self.packed.memory()
    }

    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        self.decoded.contains_key(key) || self.packed.get(key).is_some()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Cow<'_, Recent>> {
        let unpacked = || self.packed.get(key).map(|packed| Cow::Owned(unpack(packed)));
        self.decoded.get(key).map(Cow::Borrowed).or_else(unpacked)
    }

    /// All keys, in no particular order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.decoded.keys().map(|key| &**key).chain(self.packed.iter().map(|(key, _)| key))
    }

    /// All entries, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Cow<'_, Recent>)> {
        let decoded = self.decoded.iter().map(|(key, recent)| (&**key, Cow::Borrowed(recent)));
        decoded.chain(self.packed.iter().map(|(key, packed)| (key, Cow::Owned(unpack(packed)))))
    }

    /// Removes the metadata of a key and returns it, empty if there was none.
    pub(crate) fn take(&mut self, key: &[u8]) -> Recent {
        if let Some(recent) = self.decoded.remove(key) {
            self.bytes -= decoded_bytes(key, &recent);
            return recent;
        }
        self.packed.remove(key, unpack).unwrap_or_default()
    }

    /// Stores the metadata of a key that has none, usually after [`DotStore::take`].
    pub(crate) fn put(&mut self, key: &[u8], recent: Recent) {
        debug_assert!(!self.contains_key(key), "a key is stored once");
        if recent.is_empty() {
            return;
        }
        if self.decoded.len() + 1 > DECODED_KEYS_MIN && is_small(&recent) {
            self.packed.insert(key, &pack(&recent));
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
        let unpacked = packed.iter().map(|(key, packed)| (key.into(), unpack(packed)));
        for (key, mut recent) in decoded.into_iter().chain(unpacked) {
            if keep(&key, &mut recent) {
                self.put(&key, recent);
            }
        }
    }

    /// Drops the metadata that is causally stable, as [`Recent::settle`] does for one key.
    pub(crate) fn settle(&mut self, settled: &VersionVector) {
        let mut rest = Vec::new();
        self.packed.retain(|key, packed| {
            match preview_settle(packed, settled).expect("it was encoded here") {
                Settling::KeepsAll => return true,
                Settling::DropsAll => {}
                Settling::Unknown => rest.push((key.to_vec(), packed.to_vec())),
            }
            false
        });
        // Survivors that are small get packed, which frees their slots for hotter keys.
        self.decoded.retain(|key, recent| {
            self.bytes -= decoded_bytes(key, recent);
            if recent.settle(settled) {
                return false;
            }
            if is_small(recent) {
                self.packed.insert(key, &pack(recent));
                return false;
            }
            self.bytes += decoded_bytes(key, recent);
            true
        });
        for (key, packed) in rest {
            let mut recent = unpack(&packed);
            recent.settle(settled);
            self.put(&key, recent);
        }
        if self.is_empty() {
            debug_assert_eq!(self.bytes, 0, "all counted memory was released");
            // An emptied B-tree keeps its root node, which would pin an allocator page.
            self.decoded = BTreeMap::new();
        }
    }
}

fn is_small(recent: &Recent) -> bool {
    recent.cells.memory() <= PACKED_BYTES_MAX
}

fn decoded_bytes(key: &[u8], recent: &Recent) -> usize {
    DECODED_OVERHEAD_BYTES + size_class(key.len()) + recent.cells.memory()
}

fn pack(recent: &Recent) -> Vec<u8> {
    let mut packed = Vec::with_capacity(recent.cells.memory());
    recent.encode(&mut packed);
    packed
}

fn unpack(packed: &[u8]) -> Recent {
    Recent::of_bytes(packed).expect("it was encoded here")
}

#[cfg(test)]
mod tests;
