//! A temporary map from members to scores, for combining sorted sets.

use std::borrow::Cow;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::key::KeyHasher;

/// Members with their scores so far. It hashes with the keyspace's secret seed, so that clients
/// cannot choose colliding members.
pub struct ScoreMap<'t> {
    table: HashTable<(Cow<'t, [u8]>, f64)>,
    hasher: &'t KeyHasher,
}

impl<'t> ScoreMap<'t> {
    /// Creates an empty map for about `len` members.
    #[must_use]
    pub fn new(hasher: &'t KeyHasher, len: u64) -> ScoreMap<'t> {
        // The cap matters if the caller stops early because memory is short.
        let table = HashTable::with_capacity(len.min(1 << 14) as usize);
        ScoreMap { table, hasher }
    }

    /// Adds a member, or returns its score if it exists.
    #[inline]
    pub fn add(&mut self, member: Cow<'t, [u8]>, score: f64) -> Option<&mut f64> {
        let hasher = self.hasher;
        let hash = hasher.hash(&member);
        match self.table.entry(hash, |it| it.0 == member, |it| hasher.hash(&it.0)) {
            Entry::Occupied(known) => Some(&mut known.into_mut().1),
            Entry::Vacant(new) => {
                new.insert((member, score));
                None
            }
        }
    }

    /// Removes a member, if it exists.
    pub fn remove(&mut self, member: &[u8]) {
        if let Ok(known) = self.table.find_entry(self.hasher.hash(member), |it| *it.0 == *member) {
            known.remove();
        }
    }

    /// The members with their scores, in arbitrary order.
    pub fn into_members(self) -> impl Iterator<Item = (Cow<'t, [u8]>, f64)> {
        self.table.into_iter()
    }
}
