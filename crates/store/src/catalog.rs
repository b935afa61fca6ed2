//! The catalog: replicated metadata that is not a key, such as ACL users and function libraries.
//!
//! It maps a namespace and a name to bytes that the store does not interpret. Each entry is a
//! last-writer-wins register, so applying a write twice or out of order is harmless. A deleted
//! entry leaves a permanent tombstone. FLUSHALL does not touch the catalog, and every node holds
//! all of it, whatever shards it owns.
//!
//! A [final](Deletion::Final) deletion starts a new generation of its name, and each later write
//! inherits the generation that it finds. Entries are ordered by generation before their dots. That
//! order is total and depends only on the entries, so replicas converge in any order of delivery.
//!
//! Invariant: a record that changes the catalog is numbered and applied under the catalog's lock.
//! A snapshot that samples an LSN and then reads the catalog sees every write up to that LSN.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use trefoil_clock::{Dot, Hlc};

pub use crate::record::Namespace;
use crate::record::{CatalogEntries, CatalogEntry, Effect, Note};
use crate::sync::{Mutex, MutexGuard, lock};

/// A requested change to one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The entry's name.
    pub name: Vec<u8>,
    /// The new value, or `None` to delete the entry.
    pub value: Option<Vec<u8>>,
}

/// How a deletion merges with concurrent writes of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deletion {
    /// Like any write, it loses to a later one.
    LastWriterWins,
    /// It wins over the writes that have not seen it, and so does a value that is written after it.
    Final,
}

struct Register {
    generation: Hlc,
    dot: Dot,
    value: Option<Arc<[u8]>>,
}

type Registers = [BTreeMap<Vec<u8>, Register>; Namespace::ALL.len()];

/// The catalog of a keyspace. [`crate::txn::change_catalog`] writes to it.
#[derive(Default)]
pub struct Catalog {
    registers: Mutex<Registers>,
    versions: [AtomicU64; Namespace::ALL.len()],
}

impl Catalog {
    /// A process-local counter that increases whenever the namespace changes; 0 if it never has.
    /// To keep a cache, read the version first and the entries afterwards.
    #[inline]
    #[must_use]
    pub fn version(&self, namespace: Namespace) -> u64 {
        self.versions[namespace as usize].load(Ordering::Acquire)
    }

    /// Returns the value of an entry.
    #[must_use]
    pub fn get(&self, namespace: Namespace, name: &[u8]) -> Option<Arc<[u8]>> {
        lock(&self.registers)[namespace as usize].get(name)?.value.clone()
    }

    /// Returns the dot of the last write to an entry.
    #[must_use]
    pub fn dot(&self, namespace: Namespace, name: &[u8]) -> Option<Dot> {
        Some(lock(&self.registers)[namespace as usize].get(name)?.dot)
    }

    /// Returns whether the name was ever written: it has a value or a tombstone.
    #[must_use]
    pub fn is_written(&self, namespace: Namespace, name: &[u8]) -> bool {
        lock(&self.registers)[namespace as usize].contains_key(name)
    }

    /// Returns the live entries of a namespace, ordered by name.
    #[must_use]
    pub fn entries(&self, namespace: Namespace) -> Vec<(Vec<u8>, Arc<[u8]>)> {
        let registers = lock(&self.registers);
        let all = registers[namespace as usize].iter();
        all.filter_map(|(name, register)| Some((name.clone(), register.value.clone()?))).collect()
    }

    /// Visits the name, dot and value of each live entry, while no entry can change.
    pub fn visit(&self, namespace: Namespace, mut visit: impl FnMut(&[u8], Dot, &[u8])) {
        for (name, Register { dot, value, .. }) in &lock(&self.registers)[namespace as usize] {
            value.iter().for_each(|value| visit(name, *dot, value));
        }
    }

    /// Appends all entries and tombstones as one effect, or nothing if there are none.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_some(|_, _| true, out);
    }

    /// Like [`Catalog::encode`], for the entries whose namespace and name `is_wanted` accepts.
    pub fn encode_some(&self, is_wanted: impl Fn(Namespace, &[u8]) -> bool, out: &mut Vec<u8>) {
        let mut bytes = Vec::new();
        let registers = lock(&self.registers);
        for namespace in Namespace::ALL {
            for (name, register) in &registers[namespace as usize] {
                let Register { generation, dot, .. } = *register;
                let value = register.value.as_deref();
                if is_wanted(namespace, name) {
                    CatalogEntry { namespace, name, generation, dot, value }.encode(&mut bytes);
                }
            }
        }
        if !bytes.is_empty() {
            Note::Catalog { entries: CatalogEntries(&bytes) }.encode(out);
        }
    }

    /// Replaces a namespace with the output of another catalog's [`Catalog::encode_some`], without
    /// a log record. It is for witnesses, which have no log. Returns false, and changes nothing, if
    /// the bytes are malformed.
    #[must_use]
    pub fn replace(&self, namespace: Namespace, mut encoded: &[u8]) -> bool {
        let copy = Catalog::default();
        if !encoded.is_empty() {
            let Ok(Effect::Note(Note::Catalog { entries })) = Effect::decode(&mut encoded) else {
                return false;
            };
            copy.lock().merge(entries);
        }
        let (at, mut registers) = (namespace as usize, lock(&self.registers));
        registers[at] = std::mem::take(&mut lock(&copy.registers)[at]);
        self.versions[at].fetch_add(1, Ordering::Release);
        true
    }

    pub(crate) fn lock(&self) -> LockedCatalog<'_> {
        LockedCatalog { registers: lock(&self.registers), versions: &self.versions }
    }

    /// Drops everything, before the node loads another history.
    pub(crate) fn reset(&self) {
        for (registers, version) in lock(&self.registers).iter_mut().zip(&self.versions) {
            if !std::mem::take(registers).is_empty() {
                version.fetch_add(1, Ordering::Release);
            }
        }
    }
}

/// Exclusive access to the catalog.
pub(crate) struct LockedCatalog<'c> {
    registers: MutexGuard<'c, Registers>,
    versions: &'c [AtomicU64],
}

impl LockedCatalog<'_> {
    /// Visits the name and value of each live entry.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(Namespace, &[u8], &[u8])) {
        for namespace in Namespace::ALL {
            for (name, register) in &self.registers[namespace as usize] {
                register.value.iter().for_each(|value| visit(namespace, name, value));
            }
        }
    }

    /// The generation that the next write of a name inherits.
    pub(crate) fn generation(&self, namespace: Namespace, name: &[u8]) -> Hlc {
        self.registers[namespace as usize].get(name).map_or(Hlc(0), |it| it.generation)
    }

    /// Returns whether `entry` wins over what is stored under its name.
    pub(crate) fn is_newer(&self, entry: &CatalogEntry<'_>) -> bool {
        let stored = self.registers[entry.namespace as usize].get(entry.name);
        // Two shards can write the same entry with the same dot.
        stored.is_none_or(|it| {
            (entry.generation, entry.dot, entry.value)
                > (it.generation, it.dot, it.value.as_deref())
        })
    }

    /// Stores those of `entries` that win.
    pub(crate) fn merge(&mut self, entries: CatalogEntries<'_>) {
        for entry in entries.iter() {
            if self.is_newer(&entry) {
                let value = entry.value.map(Arc::from);
                let register = Register { generation: entry.generation, dot: entry.dot, value };
                self.registers[entry.namespace as usize].insert(entry.name.to_vec(), register);
                self.versions[entry.namespace as usize].fetch_add(1, Ordering::Release);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Effect;

    /// Sets the user `a` at time 5, and deletes the function `b` at time 6.
    const FIRST: &[u8] = &[32, 0, 14, 0, 1, 5, 0, 1, b'a', 1, b'x', 1, 0, 6, 0, 1, b'b'];
    /// Deletes the user and sets the function, both at time 4.
    const OLDER: &[u8] = &[32, 0, 14, 0, 0, 4, 0, 1, b'a', 1, 1, 4, 0, 1, b'b', 1, b'y'];

    fn merged(effects: &[&[u8]]) -> Catalog {
        let catalog = Catalog::default();
        for mut bytes in effects.iter().copied() {
            let Ok(Effect::Note(Note::Catalog { entries })) = Effect::decode(&mut bytes) else {
                panic!("not a catalog effect");
            };
            catalog.lock().merge(entries);
        }
        catalog
    }

    #[test]
    fn a_final_deletion_and_its_successor_win_over_a_later_edit_in_any_order() {
        let deleted: &[u8] = &[32, 0, 7, 0, 2, 2, 2, 0, 1, b'a'];
        let recreated: &[u8] = &[32, 0, 9, 0, 3, 2, 3, 0, 1, b'a', 1, b'y'];
        let edited: &[u8] = &[32, 0, 8, 0, 1, 5, 0, 1, b'a', 1, b'x'];
        for (winner, loser) in [(deleted, edited), (recreated, edited), (recreated, deleted)] {
            for order in [[winner, loser], [loser, winner]] {
                let mut encoded = Vec::new();
                merged(&order).encode(&mut encoded);
                assert_eq!(encoded, winner);
            }
        }
    }

    #[test]
    fn the_latest_write_wins_in_any_order_and_keeps_its_bytes() {
        for order in [[FIRST, OLDER, FIRST], [OLDER, FIRST, OLDER]] {
            let (catalog, mut encoded) = (merged(&order), Vec::new());
            catalog.encode(&mut encoded);
            assert_eq!(encoded, FIRST);
            assert_eq!(catalog.get(Namespace::Users, b"a").as_deref(), Some(&b"x"[..]));
            assert!(catalog.entries(Namespace::Functions).is_empty());
            assert_eq!(catalog.version(Namespace::Policies), 0);
        }
    }

    #[test]
    fn malformed_entries_are_refused() {
        for at in [2, 3, 4, 15] {
            let mut bytes = FIRST.to_vec();
            bytes[at] = 9;
            assert!(Effect::decode(&mut &bytes[..]).is_err(), "byte {at}");
        }
    }
}
