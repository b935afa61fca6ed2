//! The specification: a key's value in terms of happens-before alone.
//!
//! A write or an increment is live until an event that observed it writes, removes or clears its
//! place. The latest live write is visible, and the latest live operation decides the key's type.
//!
//! If no deadline or PERSIST is live, the key has the latest deadline that the writers of its last
//! events saw, provided that a writer who saw a deadline has made or observed every live operation.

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

/// An operation with its causal past.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) dot: Dot,
    /// The events that its origin had seen, as bits by their indexes.
    pub(super) past: u64,
    /// It first removes everything that it observed of the key.
    pub(super) is_whole: bool,
    pub(super) place: Place,
    pub(super) act: Act,
    /// The deadline that its writer saw, if it writes only a part of the value.
    pub(super) saw_deadline: Option<u64>,
}

impl Event {
    fn overwrites(&self, place: &Place) -> bool {
        self.is_whole || self.place == *place && !matches!(self.act, Act::Add(_))
    }
}

/// The value on a replica that has received exactly the events in `received`.
pub(super) fn value(events: &[Event], received: u64) -> Value {
    let is_received = |at: &usize| received & 1 << at != 0;
    let counts = |at: &usize| {
        let saw = |after: &usize| events[*after].past & 1 << at != 0;
        let mut after = (0..events.len()).filter(is_received).filter(saw);
        !after.any(|after| events[after].overwrites(&events[*at].place))
    };
    let mut counting: Vec<&Event> =
        (0..events.len()).filter(is_received).filter(counts).map(|at| &events[at]).collect();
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
    if let Some(deadline) = kept_deadline(events, received, &counting) {
        places.entry(Place::Deadline).or_insert_with(|| deadline.to_le_bytes().into());
    }
    places.retain(|place, value| *place != Place::Deadline || !value.is_empty());
    Value(places)
}

/// The deadline that the `live` operations keep.
fn kept_deadline(events: &[Event], received: u64, live: &[&Event]) -> Option<u64> {
    let received = events.iter().enumerate().filter(|(at, _)| received & 1 << at != 0);
    let keeping = received.clone().filter(|(_, event)| event.saw_deadline.is_some());
    let timed = keeping.fold(0, |timed, (at, event)| timed | event.past | 1 << at);
    let is_live = |event: &Event| live.iter().any(|it| it.dot == event.dot);
    if received.clone().any(|(at, event)| is_live(event) && timed & 1 << at == 0) {
        return None;
    }
    let observed = received.clone().fold(0, |observed, (_, event)| observed | event.past);
    received.filter(|(at, _)| observed & 1 << at == 0).filter_map(|(_, it)| it.saw_deadline).max()
}
