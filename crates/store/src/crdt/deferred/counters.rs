//! The counter runs of the keys whose writes are deferred. Increments update them in place.
//!
//! Invariants: all counters of a key have one type. A counter whose runs still count has the value
//! to which they add.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, VersionVector};

use super::hash_of;
use crate::Kind;
use crate::crdt::effects::is_rounded_score;
use crate::crdt::{CellValue, CounterRun, Place, runs};
use crate::size_class::size_class;

/// A counter's share of the B-tree, whose nodes are about two thirds full.
const SLOT_BYTES: usize = size_of::<(Hashes, Counter)>() * 3 / 2;

/// The hashes of a key and of the name of a place.
type Hashes = (u64, u64);

/// The unstable increments of one place.
pub(crate) struct Counter {
    /// The key, the name of the place, and the base if there is one.
    bytes: Box<[u8]>,
    key_len: u32,
    name_len: u32,
    has_base: bool,
    kind: Kind,
    pub(crate) runs: Vec<CounterRun>,
    /// The number of the last deferred write of the place.
    pub(crate) write: Option<u64>,
}

impl Counter {
    fn new(key: &[u8], (kind, name): (Kind, &[u8]), base: Option<&[u8]>) -> Counter {
        Counter {
            bytes: [key, name, base.unwrap_or_default()].concat().into(),
            key_len: key.len() as u32,
            name_len: name.len() as u32,
            has_base: base.is_some(),
            kind,
            runs: Vec::with_capacity(1),
            write: None,
        }
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len as usize]
    }

    fn name(&self) -> &[u8] {
        &self.bytes[self.key_len as usize..][..self.name_len as usize]
    }

    pub(crate) fn place(&self) -> Place {
        Place::In(self.kind, self.name().into())
    }

    /// Whether it has increments that no write has reset.
    pub(crate) fn counts(&self) -> bool {
        self.runs.iter().any(CounterRun::counts)
    }

    /// The value to which the increments add, if it [counts](Counter::counts).
    pub(crate) fn base(&self) -> Option<&[u8]> {
        self.has_base.then(|| &self.bytes[(self.key_len + self.name_len) as usize..])
    }

    /// The visible value, if it [counts](Counter::counts).
    pub(crate) fn reading(&self) -> Option<CellValue<'_>> {
        let added = runs::added(&self.runs)?;
        let deadline_ms = runs::deadline(&self.runs).filter(|ms| !self.has_base && *ms < u64::MAX);
        Some(CellValue { value: self.base(), added: Some(added), deadline_ms })
    }

    fn memory(&self) -> usize {
        SLOT_BYTES + size_class(self.bytes.len()) + size_of_val(&self.runs[..])
    }
}

/// The counters of a stripe.
#[derive(Default)]
pub(crate) struct Counters {
    by_hash: BTreeMap<Hashes, Counter>,
    memory: usize,
}

fn range_of(key: &[u8]) -> std::ops::RangeInclusive<Hashes> {
    let hash = hash_of(key);
    (hash, 0)..=(hash, u64::MAX)
}

impl Counters {
    pub(crate) fn len(&self) -> usize {
        self.by_hash.len()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_hash.is_empty()
    }

    /// Estimated heap usage in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.memory
    }

    /// The counters of a key, in no particular order.
    pub(crate) fn of<'c>(&'c self, key: &'c [u8]) -> impl Iterator<Item = &'c Counter> {
        self.by_hash.range(range_of(key)).map(|(_, it)| it).filter(move |it| it.key() == key)
    }

    /// Whether `key` can have a place of this type: its counters have no other, and no other key's
    /// have the same hash. Also returns whether it has any.
    pub(crate) fn admits(&self, key: &[u8], kind: Option<Kind>) -> (bool, bool) {
        match self.by_hash.range(range_of(key)).next() {
            Some((_, it)) => (it.key() == key && kind.is_none_or(|kind| kind == it.kind), true),
            None => (true, false),
        }
    }

    /// The counter of a place. It is an error if another place has the same hashes.
    pub(crate) fn get(&self, key: &[u8], name: &[u8]) -> Result<Option<&Counter>, ()> {
        match self.by_hash.get(&(hash_of(key), hash_of(name))) {
            Some(other) if other.key() != key || other.name() != name => Err(()),
            found => Ok(found),
        }
    }

    /// Changes the runs of a place for which [`Counters::get`] succeeds. `stored` returns its
    /// current value.
    pub(crate) fn update<V: AsRef<[u8]>>(
        &mut self,
        key: &[u8],
        place: (Kind, &[u8]),
        stored: impl FnOnce() -> Option<V>,
        change: impl FnOnce(&mut Counter),
    ) -> &Counter {
        use std::collections::btree_map::Entry;
        let new = || Counter::new(key, place, stored().as_ref().map(V::as_ref));
        let counter = match self.by_hash.entry((hash_of(key), hash_of(place.1))) {
            Entry::Vacant(entry) => entry.insert(new()),
            Entry::Occupied(entry) => {
                let counter = entry.into_mut();
                self.memory -= counter.memory();
                if !counter.counts() {
                    let runs = std::mem::take(&mut counter.runs);
                    *counter = Counter { runs, write: counter.write, ..new() };
                }
                counter
            }
        };
        change(counter);
        self.memory += counter.memory();
        counter
    }

    /// Resets the counter of one place of a key, or of all places, for the deferred write `write`.
    pub(crate) fn reset(
        &mut self,
        key: &[u8],
        name: Option<&[u8]>,
        write: u64,
        mut visit: impl FnMut(&Counter),
    ) {
        let mut reset = |counter: &mut Counter| {
            if counter.key() == key && name.is_none_or(|name| name == counter.name()) {
                self.memory -= counter.memory();
                runs::reset(&mut counter.runs);
                counter.write = Some(write);
                self.memory += counter.memory();
                visit(counter);
            }
        };
        match name {
            Some(name) => _ = self.by_hash.get_mut(&(hash_of(key), hash_of(name))).map(reset),
            None => self.by_hash.range_mut(range_of(key)).for_each(|(_, it)| reset(it)),
        }
    }

    /// Removes the counters of a key.
    pub(crate) fn take(&mut self, key: &[u8]) -> Vec<Counter> {
        if self.is_empty() {
            return Vec::new();
        }
        let taken = self.by_hash.extract_if(range_of(key), |_, it| it.key() == key);
        let taken: Vec<_> = taken.map(|(_, counter)| counter).collect();
        self.memory -= taken.iter().map(Counter::memory).sum::<usize>();
        taken
    }

    /// The keys that have counters, in order.
    pub(crate) fn keys(&self) -> Vec<Box<[u8]>> {
        let mut keys: Vec<&[u8]> = self.by_hash.values().map(Counter::key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.into_iter().map(Box::from).collect()
    }

    /// Drops stable runs that were reset, and the stable counters that `has_writes` rejects.
    pub(crate) fn compact(
        &mut self,
        stable: &VersionVector,
        has_writes: impl Fn(&[u8], Option<u64>) -> bool,
    ) {
        let is_stable = |dot: Dot| stable.covers(dot);
        self.memory = 0;
        self.by_hash.retain(|_, counter| {
            let is_over = runs::compact(&mut counter.runs, is_stable)
                && !has_writes(counter.key(), counter.write)
                // The stored score may be rounded, and later increments need the exact sum.
                && !(counter.kind == Kind::SortedSet && is_rounded_score(counter.reading()));
            let stays = !is_over && !counter.runs.is_empty();
            self.memory += if stays { counter.memory() } else { 0 };
            stays
        });
        if self.is_empty() {
            // An emptied B-tree keeps its root node.
            self.by_hash = BTreeMap::new();
        }
    }
}
