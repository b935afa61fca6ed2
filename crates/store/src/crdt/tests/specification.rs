//! The specification: a key's value in terms of happens-before alone.
//!
//! A write or an increment is live until an event that observed it writes, removes or clears its
//! place. The latest live write is visible, and the latest live operation decides the key's type.
//!
//! Plain operations rank above ordered ones in both respects. An ordered write that has read
//! another write continues that one's series, which ends when an event outside it overwrites its
//! first write.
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
    /// If it is ordered, the value that its place had.
    pub(super) read: Option<Option<Box<[u8]>>>,
}

impl Event {
    fn overwrites(&self, place: &Place) -> bool {
        self.is_whole || self.place == *place && !matches!(self.act, Act::Add(_))
    }
}

/// The index of the first write in the series of an event.
fn root(events: &[Event], at: usize) -> usize {
    let Event { read: Some(Some(_)), past, place, .. } = &events[at] else { return at };
    let mut read = live(events, *past);
    read.retain(|it| events[*it].place == *place);
    let has_increments = read.iter().any(|it| matches!(events[*it].act, Act::Add(_)));
    read.last().filter(|_| !has_increments).map_or(at, |it| root(events, *it))
}

/// The indexes of the live operations, in ascending rank.
fn live(events: &[Event], received: u64) -> Vec<usize> {
    let all = || (0..events.len()).filter(|at| received & 1 << at != 0);
    let is_live = |&at: &usize| {
        let (first, place) = (root(events, at), &events[at].place);
        !all().any(|after| {
            let saw = |it: usize| events[after].past & 1 << it != 0;
            let ends_series = || first != at && saw(first) && root(events, after) != first;
            events[after].overwrites(place) && (saw(at) || ends_series())
        })
    };
    let mut live =
        Vec::from_iter(all().filter(|at| events[*at].act != Act::Remove).filter(is_live));
    live.sort_by_key(|at| (events[*at].read.is_none(), events[*at].dot));
    live
}

/// Whether the `events` on one place can run one after another, in their causal order, so that each
/// ordered one reads what it has read, and the place ends with the value `last`. The events in
/// `done` have run, and left `value`.
pub(super) fn has_serial_order(
    events: &[Event],
    (done, value): (u64, Option<&[u8]>),
    last: Option<&[u8]>,
) -> bool {
    let mut left = events.iter().enumerate().filter(|(at, _)| done & 1 << at == 0).peekable();
    if left.peek().is_none() {
        return value == last;
    }
    left.any(|(at, event)| {
        let after = if let Act::Write(value) = &event.act { Some(&**value) } else { None };
        event.past & !done == 0
            && event.read.as_ref().is_none_or(|read| read.as_deref() == value)
            && has_serial_order(events, (done | 1 << at, after), last)
    })
}

/// The value on a replica that has received exactly the events in `received`.
pub(super) fn value(events: &[Event], received: u64) -> Value {
    let counting = Vec::from_iter(live(events, received).into_iter().map(|at| &events[at]));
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
