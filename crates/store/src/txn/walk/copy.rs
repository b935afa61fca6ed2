//! Copies values together with the log position at which they were current.
//!
//! The caller is inside the shared side of the exclusive gate. Keys that have expired but are not
//! deleted yet are included, because their deletion is still to come in the log.

use trefoil_clock::Lsn;

use super::SLOTS_PER_STRIPE;
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::record::codec::Table;
use crate::slot::slot_of;
use crate::stripe::place_of;
use crate::txn::DetachedValue;

/// The keys of a hash slot in all tables.
pub struct Copied {
    /// The copy includes exactly the records up to this one.
    pub lsn: Lsn,
    /// The table, name and value of each key.
    pub keys: Vec<(Table, Box<[u8]>, DetachedValue)>,
}

/// Copies the keys of a hash slot.
#[must_use]
pub fn copy_slot(keyspace: &Keyspace, slot: u16) -> Copied {
    let (held, lsn) = loop {
        let hold = |table| (table, keyspace.hold(table, slot / SLOTS_PER_STRIPE));
        let held: Vec<_> = keyspace.tables().map(hold).collect();
        let lsn = keyspace.sequencer().last_lsn();
        // A table that was created meanwhile may have a key that is older than `lsn`.
        if keyspace.tables().count() == held.len() {
            break (held, lsn);
        }
    };
    let shift = u64::BITS - SLOTS_PER_STRIPE.trailing_zeros();
    let (nth, mut keys) = (u64::from(slot % SLOTS_PER_STRIPE), Vec::new());
    for (table, stripe) in &held {
        let mut next = Some(nth << shift);
        while let Some(place) = next.filter(|place| place >> shift == nth) {
            let index = &stripe.state().index;
            next = index.visit_bucket(place, place_of(keyspace.hasher()), |pointer| {
                let entry = Entry::from_pointer(pointer);
                if slot_of(entry.key()) == slot {
                    keys.extend(
                        DetachedValue::of_entry(entry).map(|it| (*table, entry.key().into(), it)),
                    );
                }
            });
        }
    }
    Copied { lsn, keys }
}

/// Copies one key's value, if it has one. The copy includes exactly the records up to the LSN.
#[must_use]
pub fn copy_key(keyspace: &Keyspace, table: Table, name: &[u8]) -> (Lsn, Option<DetachedValue>) {
    let key = keyspace.key(name);
    let held = keyspace.hold(table, key.stripe() as u16);
    let mut value = None;
    held.state().index.find(key.place(), key.tag(), |pointer| {
        let entry = Entry::from_pointer(pointer);
        let is_key = entry.key() == name;
        if is_key {
            value = DetachedValue::of_entry(entry);
        }
        is_key
    });
    (keyspace.sequencer().last_lsn(), value)
}
