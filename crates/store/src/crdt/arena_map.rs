//! A map of byte strings that keeps all its entries in one buffer.
//!
//! Metadata is about as long as the value it describes. Allocated one by one, it would share
//! allocator pages with those values, and dropping it would return no page to the operating system.
//!
//! Iteration follows insertion order, so no result depends on the hasher's seed.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;

use crate::record::codec::{put_bytes, take_bytes};

/// An entry's share of the index, at average load.
const INDEX_BYTES: usize = 14;
/// The longest that an entry can be beyond its key and value.
const HEADER_BYTES_MAX: usize = 24;
/// Replaces the hash of a removed entry. Real hashes are odd.
const REMOVED: u32 = 0;

/// Maps keys to values.
#[derive(Default)]
pub(super) struct ArenaMap {
    /// Entries back to back: a 4-byte hash, then the key and the value, each after its length.
    arena: Vec<u8>,
    /// The offsets of the entries that are not removed.
    index: HashTable<usize>,
    /// Bytes of removed entries. At most a quarter of the arena.
    garbage_bytes: usize,
    hasher: RandomState,
}

impl ArenaMap {
    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// Estimated heap usage in bytes. An eighth is added for garbage and spare capacity.
    pub(super) fn memory(&self) -> usize {
        (self.arena.len() - self.garbage_bytes) * 9 / 8 + self.len() * INDEX_BYTES
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        if self.index.is_empty() {
            return None;
        }
        let has_key = |at: &usize| Entry::at(&self.arena, *at).key == key;
        let at = self.index.find(widen(self.hash(key)), has_key)?;
        Some(Entry::at(&self.arena, *at).value)
    }

    /// Adds a key that is not in the map.
    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) {
        let (at, hash) = (self.arena.len(), self.hash(key));
        let len = HEADER_BYTES_MAX + key.len() + value.len();
        if at + len > self.arena.capacity() {
            // All stripes grow in step, so doubling would double the whole node's metadata.
            self.arena.reserve_exact(len + at / 8);
        }
        self.arena.extend_from_slice(&hash.to_le_bytes());
        put_bytes(&mut self.arena, key);
        put_bytes(&mut self.arena, value);
        self.add_to_index(hash, at);
    }

    /// Removes a key and returns what `read` makes of its value.
    pub(super) fn remove<T>(&mut self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if self.index.is_empty() {
            return None;
        }
        let hash = widen(self.hash(key));
        let has_key = |at: &usize| Entry::at(&self.arena, *at).key == key;
        let (at, _) = self.index.find_entry(hash, has_key).ok()?.remove();
        let entry = Entry::at(&self.arena, at);
        let value = read(entry.value);
        self.garbage_bytes += entry.end - at;
        self.arena[at..at + size_of::<u32>()].copy_from_slice(&REMOVED.to_le_bytes());
        if self.garbage_bytes > self.arena.len() / 4 {
            self.retain(|_, _| true);
        }
        Some(value)
    }

    /// All keys with their values.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let entry_at = |at| (at < self.arena.len()).then(|| Entry::at(&self.arena, at));
        let entries = std::iter::successors(entry_at(0), move |entry| entry_at(entry.end));
        entries.filter(|entry| entry.hash != REMOVED).map(|entry| (entry.key, entry.value))
    }

    /// Removes the entries for which `keep` returns false, and closes all gaps.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&[u8], &[u8]) -> bool) {
        self.index.clear();
        let (mut from, mut to) = (0, 0);
        while from < self.arena.len() {
            let Entry { hash, key, value, end } = Entry::at(&self.arena, from);
            if hash != REMOVED && keep(key, value) {
                self.arena.copy_within(from..end, to);
                self.add_to_index(hash, to);
                to += end - from;
            }
            from = end;
        }
        self.arena.truncate(to);
        self.garbage_bytes = 0;
        if to < self.arena.capacity() / 2 {
            self.arena.shrink_to_fit();
            self.index.shrink_to_fit(|at| widen(Entry::at(&self.arena, *at).hash));
        }
    }

    fn add_to_index(&mut self, hash: u32, at: usize) {
        self.index.insert_unique(widen(hash), at, |at| widen(Entry::at(&self.arena, *at).hash));
    }

    fn hash(&self, key: &[u8]) -> u32 {
        self.hasher.hash_one(key) as u32 | 1
    }
}

/// The table uses both the lowest and the highest bits of a hash.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash >> 1)
}

struct Entry<'a> {
    hash: u32,
    key: &'a [u8],
    value: &'a [u8],
    /// The offset of the next entry.
    end: usize,
}

impl Entry<'_> {
    fn at(arena: &[u8], offset: usize) -> Entry<'_> {
        let (hash, mut rest) = arena[offset..].split_first_chunk().expect("an entry starts here");
        let key = take_bytes(&mut rest).expect("an entry has a key");
        let value = take_bytes(&mut rest).expect("an entry has a value");
        Entry { hash: u32::from_le_bytes(*hash), key, value, end: arena.len() - rest.len() }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map(
            steps in prop::collection::vec((0u8..10, 0usize..40, 0usize..200), 0..200),
        ) {
            let (mut map, mut model) = (ArenaMap::default(), BTreeMap::new());
            for (action, key_len, value_len) in steps {
                let (key, value) = (vec![0; key_len], vec![action; value_len]);
                prop_assert_eq!(map.remove(&key, <[u8]>::to_vec), model.remove(&key));
                if action == 0 {
                    map.retain(|_, value| value.len() > value_len);
                    model.retain(|_, value: &mut Vec<u8>| value.len() > value_len);
                } else if action > 2 {
                    map.insert(&key, &value);
                    model.insert(key, value);
                }
                prop_assert_eq!((map.len(), map.iter().count()), (model.len(), model.len()));
                for (key, value) in map.iter() {
                    prop_assert_eq!((map.get(key), value), (Some(value), &model[key][..]));
                }
            }
            map.retain(|_, _| false);
            prop_assert_eq!((map.memory(), map.arena.capacity()), (0, 0));
        }
    }
}
