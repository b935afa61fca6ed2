//! Reads and hashes keys in bounded steps, for the continuous comparison between members.
//!
//! Nothing here waits for a stripe or creates a table. The caller holds the shared side of the
//! exclusive gate, except to finish a [`ValueHash`].

use trefoil_clock::VersionVector;

use super::repair::token_of;
use crate::catalog::Namespace;
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::sample::try_hold;
use crate::stripe::capture::{Capture, LargeValue, Sum, term};
use crate::stripe::place_of;

/// A transaction holds the stripe.
#[derive(Clone, Copy, Debug)]
pub struct StripeLocked;

/// A key in a locked stripe.
pub struct InspectedKey<'k> {
    keyspace: &'k Keyspace,
    table: Table,
    entry: Entry,
}

impl InspectedKey<'_> {
    /// The key's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        self.entry.key()
    }

    /// A hash of the table and the name that is the same on all nodes.
    #[must_use]
    pub fn name_hash(&self) -> u64 {
        term(self.table.into(), 0, self.name())
    }

    /// Starts to hash the key, and adds the work to `cost`. Later writes do not affect the result.
    pub fn start_hash(&self, cost: &mut usize) -> ValueHash {
        ValueHash::start(self.keyspace, self.table, self.entry, cost)
    }
}

/// The unfinished hash of a key's name, value and deadline.
pub struct ValueHash {
    hash: u64,
    large: Option<LargeValue>,
}

impl ValueHash {
    pub(super) fn start(keyspace: &Keyspace, table: Table, entry: Entry, cost: &mut usize) -> Self {
        let (sum, large) = Capture::hash_of(table, entry, &keyspace.lazy_free);
        *cost += sum.cost;
        ValueHash { hash: sum.hash, large }
    }

    /// Hashes a chunk of a large value, and adds the work to `cost`. Returns the finished hash.
    pub fn step(&mut self, cost: &mut usize) -> Option<u64> {
        let mut sum = Sum { hash: self.hash, cost: *cost };
        self.large.take_if(|large| large.step(&mut sum));
        self.hash = sum.hash;
        *cost = sum.cost;
        self.large.is_none().then_some(self.hash)
    }
}

impl Keyspace {
    /// Visits the keys of one index segment from `place` on. Returns the place of the stripe's next
    /// segment, if it has one.
    ///
    /// # Errors
    /// The stripe is locked, and no key was visited.
    pub fn inspect_segment(
        &self,
        (table, stripe): (Table, u16),
        place: u64,
        mut visit: impl FnMut(&InspectedKey<'_>),
    ) -> Result<Option<u64>, StripeLocked> {
        if !self.has_table(table) {
            return Ok(None);
        }
        let held = try_hold(self, table, stripe).ok_or(StripeLocked)?;
        Ok(held.state().index.visit_segment(place, place_of(self.hasher()), |pointer| {
            visit(&InspectedKey { keyspace: self, table, entry: Entry::from_pointer(pointer) });
        }))
    }

    /// Visits a key if it is stored, and returns its [`super::KeySample::token`] and the records
    /// that its stripe reflects.
    ///
    /// # Errors
    /// Its stripe is locked, or its partition has a tainted key.
    ///
    /// # Panics
    /// The keyspace has no CRDT state.
    pub fn inspect_key(
        &self,
        table: Table,
        name: &[u8],
        visit: impl FnOnce(&InspectedKey<'_>),
    ) -> Result<(String, VersionVector), StripeLocked> {
        let (crdt, key) = (self.crdt().expect("a keyspace with CRDT state"), self.key(name));
        let (stripe, partitions) = (key.stripe(), crdt.about(key.stripe()));
        // The clock is read first, so that it cannot cover the write that creates the table.
        let clock = crdt.clock_within(partitions);
        // A tainted key differs until it is corrected.
        if crdt.provisional.tainted().has(crdt.partition_of(stripe)) {
            return Err(StripeLocked);
        }
        if !self.has_table(table) {
            return Ok((self.catalog().version(Namespace::Primaries).to_string(), clock));
        }
        let held = try_hold(self, table, stripe as u16).ok_or(StripeLocked)?;
        let is_it = |pointer| Entry::from_pointer(pointer).key() == name;
        let found = held.state().index.find(key.place(), key.tag(), is_it);
        let entry = found.map(|found| Entry::from_pointer(found.entry));
        if let Some(entry) = entry {
            visit(&InspectedKey { keyspace: self, table, entry });
        }
        let version = entry.map_or(held.state().last_delete, Entry::version);
        let clock = crdt.clock_within(partitions);
        let clock = crdt.keys(table, stripe).clock(&clock);
        Ok((token_of(self, table, stripe, version), clock))
    }
}
