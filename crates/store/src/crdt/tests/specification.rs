//! What a key shows, told by who had seen what: no clocks, no cells, no order of arrival.
//!
//! A value that was written counts until somebody who had seen it writes, removes or clears; of those that count the
//! latest is shown. An addition counts until somebody who had seen it does so. The key is of the kind of the latest thing
//! that counts.

use std::collections::BTreeMap;

use trefoil_clock::Dot;

use super::{Place, Value, bytes, number};

/// What an event does at its place.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Act {
    Write(Box<[u8]>),
    Add(i64),
    Remove,
}

/// Something that was done.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) dot: Dot,
    /// The events that its origin had seen, as bits by their indexes.
    pub(super) past: u64,
    /// It takes all that it has seen of the key first.
    pub(super) is_whole: bool,
    pub(super) place: Place,
    pub(super) act: Act,
}

impl Event {
    fn overwrites(&self, place: &Place) -> bool {
        self.is_whole || self.place == *place && !matches!(self.act, Act::Add(_))
    }
}

/// What is shown by who has heard the events of `heard`, and no others.
pub(super) fn value(events: &[Event], heard: u64) -> Value {
    let is_heard = |at: &usize| heard & 1 << at != 0;
    let counts = |at: &usize| {
        let saw = |after: &usize| events[*after].past & 1 << at != 0;
        let mut after = (0..events.len()).filter(is_heard).filter(saw);
        !after.any(|after| events[after].overwrites(&events[*at].place))
    };
    let mut counting: Vec<&Event> =
        (0..events.len()).filter(is_heard).filter(counts).map(|at| &events[at]).collect();
    counting.retain(|event| event.act != Act::Remove);
    counting.sort_by_key(|event| event.dot);
    let content = counting.iter().rev().find_map(|event| event.place.kind());
    let Some(kind) = content else { return Value::default() };
    let mut places: BTreeMap<Place, Box<[u8]>> = BTreeMap::new();
    let is_shown = |event: &&&Event| event.place.kind().is_none_or(|of| of == kind);
    for event in counting.iter().filter(is_shown) {
        if let Act::Write(value) = &event.act {
            places.insert(event.place.clone(), value.clone());
        }
    }
    for event in counting.iter().filter(is_shown) {
        if let Act::Add(by) = event.act {
            let value = places.entry(event.place.clone()).or_insert_with(|| bytes(0));
            *value = bytes(number(value) + by);
        }
    }
    places.retain(|place, value| *place != Place::Deadline || !value.is_empty());
    Value(places)
}
