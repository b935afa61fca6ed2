//! Why slots of the changes feed cannot append to their streams, for CHANGES SLOT LIST.

use std::collections::BTreeMap;
use std::sync::Mutex;

use trefoil_replica::sync::lock;

/// The current error of each slot that this node appends for, by the slot's id.
#[derive(Default)]
pub struct SlotErrors(Mutex<BTreeMap<u64, String>>);

impl SlotErrors {
    /// Sets or clears a slot's error.
    pub fn set(&self, id: u64, error: Option<String>) {
        match error {
            Some(error) => lock(&self.0).insert(id, error),
            None => lock(&self.0).remove(&id),
        };
    }

    /// A slot's error, if it has one.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<String> {
        lock(&self.0).get(&id).cloned()
    }
}
