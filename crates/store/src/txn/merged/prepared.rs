//! Validates and indexes the large elements of a remote record before its stripes are locked.

use std::collections::BTreeMap;

use crate::crdt::Place;
use crate::crdt::effects::RecordDelta;
use crate::kind::Kind;
use crate::types::{ElementEdit, Elements, Registered};

/// A smaller element is validated and indexed under the lock.
const BYTES_MIN: usize = 16 << 10;

/// Large elements of registered types, by key and name.
#[derive(Default)]
pub(in crate::txn) struct Prepared(ByName<ByName<Element>>);

type ByName<T> = BTreeMap<Box<[u8]>, T>;

struct Element {
    value: Box<[u8]>,
    /// A value that has only this element.
    built: Box<dyn Elements>,
}

impl Prepared {
    pub(super) fn of(record: &RecordDelta) -> Prepared {
        let mut prepared = Prepared::default();
        for ((_, key), changes) in &record.keys {
            for (place, cell) in &changes.delta.places {
                if let Place::In(Kind::Other(of), name) = place
                    && let Some(value) = cell.writes.iter().flatten().next().map(|it| &*it.value)
                    && value.len() >= BYTES_MIN
                    && of.accepts(ElementEdit::Put(name, value))
                {
                    let mut element = Element { value: value.into(), built: of.create() };
                    element.built.put_element(name, value);
                    prepared.0.entry(key.clone()).or_default().insert(name[..].into(), element);
                }
            }
        }
        prepared
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the value that has only this element. A merge may choose a sibling that was not
    /// prepared.
    pub(in crate::txn) fn take(
        &mut self,
        (key, of): (&[u8], Registered),
        name: &[u8],
        value: &[u8],
    ) -> Option<Box<dyn Elements>> {
        let element = self.0.get_mut(key)?.remove(name)?;
        (element.built.data_type() == of && *element.value == *value).then_some(element.built)
    }
}
