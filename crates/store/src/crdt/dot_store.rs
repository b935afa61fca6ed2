//! The CRDT metadata of one stripe, by key.
//!
//! A [`DotMap`] costs about 600 bytes before it holds anything, and during an outage there is one
//! for every key that was written. Small ones are therefore kept packed, as
//! [`DotMap::oldest_expired`] and their snapshot encoding, and decoded when their key is written
//! again.
//!
//! Invariants: a key is stored in at most one form; an empty [`DotMap`] is never stored, so a
//! deleted key costs nothing; `bytes` is the sum over the decoded entries.

use std::borrow::Cow;
use std::collections::BTreeMap;

use trefoil_clock::{Hlc, Origin, VersionVector};

use super::arena_map::ArenaMap;
use super::codec::{Compaction, may_have_tombstone, preview_compaction};
use super::{DotMap, Horizon};
use crate::record::codec::{decode_version, encode_version};
use crate::size_class::size_class;

/// Larger metadata stays decoded: every write to its key would copy all of it twice.
const PACKED_BYTES_MAX: usize = 2 << 10;
/// Packing starts above this many keys, so that a few hot counters never pay for it.
const DECODED_KEYS_MIN: usize = if cfg!(test) { 0 } else { 1 };
/// The fixed cost of a decoded entry: its slot here, its first B-tree node and its version vector.
const DECODED_OVERHEAD_BYTES: usize = 512;

/// A map from keys to their [`DotMap`] that counts its memory.
#[derive(Default)]
pub(crate) struct DotStore {
    decoded: BTreeMap<Box<[u8]>, DotMap>,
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

    pub(crate) fn get(&self, key: &[u8]) -> Option<Cow<'_, DotMap>> {
        let unpacked = || self.packed.get(key).map(|packed| Cow::Owned(unpack(packed)));
        self.decoded.get(key).map(Cow::Borrowed).or_else(unpacked)
    }

    /// All keys, in no particular order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.decoded.keys().map(|key| &**key).chain(self.packed.iter().map(|(key, _)| key))
    }

    /// All entries, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], Cow<'_, DotMap>)> {
        let decoded = self.decoded.iter().map(|(key, dots)| (&**key, Cow::Borrowed(dots)));
        decoded.chain(self.packed.iter().map(|(key, packed)| (key, Cow::Owned(unpack(packed)))))
    }

    /// Removes the metadata of a key and returns it, empty if there was none.
    pub(crate) fn take(&mut self, key: &[u8]) -> DotMap {
        if let Some(dots) = self.decoded.remove(key) {
            self.bytes -= decoded_bytes(key, &dots);
            return dots;
        }
        self.packed.remove(key, unpack).unwrap_or_default()
    }

    /// Stores the metadata of a key that has none, usually after [`DotStore::take`].
    pub(crate) fn put(&mut self, key: &[u8], dots: DotMap) {
        debug_assert!(!self.contains_key(key), "a key is stored once");
        if dots.is_empty() {
            return;
        }
        if self.decoded.len() + 1 > DECODED_KEYS_MIN && is_small(&dots) {
            self.packed.insert(key, &pack(&dots));
        } else {
            self.bytes += decoded_bytes(key, &dots);
            self.decoded.insert(key.into(), dots);
        }
    }

    /// Changes the metadata of a key, which starts empty if there is none.
    pub(crate) fn update<T>(&mut self, key: &[u8], change: impl FnOnce(&mut DotMap) -> T) -> T {
        let may_pack = self.decoded.len() > DECODED_KEYS_MIN;
        if let Some(dots) = self.decoded.get_mut(key) {
            self.bytes -= dots.cells.memory();
            let result = change(dots);
            self.bytes += dots.cells.memory();
            if dots.is_empty() || may_pack && is_small(dots) {
                let dots = self.take(key);
                self.put(key, dots);
            }
            return result;
        }
        let mut dots = self.packed.remove(key, unpack).unwrap_or_default();
        let result = change(&mut dots);
        self.put(key, dots);
        result
    }

    /// Lets `keep` change each entry, and removes those for which it returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&[u8], &mut DotMap) -> bool) {
        let DotStore { decoded, packed, .. } = std::mem::take(self);
        let unpacked = packed.iter().map(|(key, packed)| (key.into(), unpack(packed)));
        for (key, mut dots) in decoded.into_iter().chain(unpacked) {
            if keep(&key, &mut dots) {
                self.put(&key, dots);
            }
        }
    }

    /// The keys in which `origin` may find something to purge, and the number of keys and cells
    /// that the search visits. The order is the same in every run.
    pub(crate) fn tombstones(&self, horizon: &Horizon, origin: Origin) -> (Vec<Box<[u8]>>, usize) {
        let packed = self.packed.iter().filter(|(_, packed)| {
            may_have_tombstone(split(packed), horizon, origin).expect("this node encoded the bytes")
        });
        let names = self.decoded.keys().cloned().chain(packed.map(|(key, _)| key.into()));
        let searched = self.decoded.values().filter(|dots| dots.cells.has_tombstones());
        (names.collect(), self.len() + searched.map(|dots| dots.cells.len()).sum::<usize>())
    }

    /// Drops the metadata that is causally stable, as [`DotMap::compact`] does for one key.
    pub(crate) fn compact(&mut self, stable: &VersionVector) {
        let mut rest = Vec::new();
        self.packed.retain(|key, packed| {
            match preview_compaction(split(packed).1, stable).expect("this node encoded the bytes")
            {
                Compaction::KeepsAll => return true,
                Compaction::DropsAll => {}
                Compaction::Unknown => rest.push((key.to_vec(), packed.to_vec())),
            }
            false
        });
        // Survivors that are small get packed, which frees their slots for hotter keys.
        self.decoded.retain(|key, dots| {
            self.bytes -= decoded_bytes(key, dots);
            if dots.compact(stable) {
                return false;
            }
            if is_small(dots) {
                self.packed.insert(key, &pack(dots));
                return false;
            }
            self.bytes += decoded_bytes(key, dots);
            true
        });
        for (key, packed) in rest {
            let mut dots = unpack(&packed);
            dots.compact(stable);
            self.put(&key, dots);
        }
        if self.is_empty() {
            debug_assert_eq!(self.bytes, 0, "all counted memory was released");
            // An emptied B-tree keeps its root node, which would pin an allocator page.
            self.decoded = BTreeMap::new();
        }
    }
}

fn is_small(dots: &DotMap) -> bool {
    dots.cells.memory() <= PACKED_BYTES_MAX
}

fn decoded_bytes(key: &[u8], dots: &DotMap) -> usize {
    DECODED_OVERHEAD_BYTES + size_class(key.len()) + dots.cells.memory()
}

fn pack(dots: &DotMap) -> Vec<u8> {
    let mut packed = Vec::with_capacity(dots.cells.memory());
    encode_version(dots.oldest_expired.0, &mut packed);
    dots.encode(&mut packed);
    packed
}

fn unpack(packed: &[u8]) -> DotMap {
    let (oldest_expired, bytes) = split(packed);
    DotMap { oldest_expired, ..DotMap::of_bytes(bytes).expect("this node encoded the bytes") }
}

/// Separates [`DotMap::oldest_expired`] from the snapshot encoding.
fn split(mut packed: &[u8]) -> (Hlc, &[u8]) {
    (Hlc(decode_version(&mut packed).expect("this node encoded the bytes")), packed)
}

#[cfg(test)]
mod tests;
