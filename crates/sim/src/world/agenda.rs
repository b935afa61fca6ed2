//! Simulated time, and a queue of events that is ordered by it.

use std::collections::BTreeMap;

/// Microseconds since the start of the run.
pub(crate) type Micros = u64;
/// One millisecond.
pub(crate) const MS: Micros = 1_000;
/// One second.
pub(crate) const SECOND: Micros = 1_000_000;
/// A time that never comes.
pub(crate) const NEVER: Micros = Micros::MAX;

/// Events in order of their time, and of their insertion within one time.
pub(super) struct Agenda<E> {
    events: BTreeMap<(Micros, u64), E>,
    inserted: u64,
}

impl<E> Default for Agenda<E> {
    fn default() -> Agenda<E> {
        Agenda { events: BTreeMap::new(), inserted: 0 }
    }
}

impl<E> Agenda<E> {
    pub(super) fn put(&mut self, at: Micros, event: E) {
        self.inserted += 1;
        self.events.insert((at, self.inserted), event);
    }

    pub(super) fn next_at(&self) -> Micros {
        self.events.first_key_value().map_or(NEVER, |((at, _), _)| *at)
    }

    pub(super) fn pop(&mut self) -> Option<E> {
        self.events.pop_first().map(|(_, event)| event)
    }
}
