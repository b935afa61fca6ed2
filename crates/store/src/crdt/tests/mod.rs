//! Checks the CRDT against its specification: short histories exhaustively, long ones at random.

mod histories;
mod network;
mod specification;

use std::collections::BTreeMap;

use trefoil_clock::{Dot, VersionVector};

use super::*;
use specification::{Act, Event};

/// The value of a key, as a store would hold it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Value(BTreeMap<Place, Box<[u8]>>);

impl StoredValue for Value {
    fn kind(&self) -> Option<Kind> {
        self.0.keys().next_back()?.kind()
    }

    fn get(&self, place: &Place) -> Option<Box<[u8]>> {
        self.0.get(place).cloned()
    }

    fn has_only(&self, places: &mut dyn Iterator<Item = &Place>) -> bool {
        let content = self.0.keys().filter(|place| place.kind().is_some()).count();
        content == places.filter(|place| self.0.contains_key(place)).count()
    }
}

impl Value {
    fn change(&mut self, changes: &Changes, dots: &DotMap) {
        if changes.clears {
            self.0.clear();
        }
        for place in &changes.places {
            let shown = match place {
                Place::Deadline => dots.deadline().map(|ms| ms.to_le_bytes().into()),
                _ => dots.reading(place).map(|reading| add_up(&reading)),
            };
            match shown {
                Some(value) => drop(self.0.insert(place.clone(), value)),
                None => drop(self.0.remove(place)),
            }
        }
        if self.kind().is_none() {
            self.0.clear();
        }
    }
}

fn number(bytes: &[u8]) -> i64 {
    std::str::from_utf8(bytes).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn bytes(number: i64) -> Box<[u8]> {
    number.to_string().into_bytes().into()
}

fn add_up(reading: &CellValue<'_>) -> Box<[u8]> {
    match (reading.value, reading.added) {
        (Some(value), None) => value.into(),
        (value, added) => {
            let value = Amount::from(value.map_or(0, number));
            value.plus(added.unwrap_or_default()).to_text().into_bytes().into()
        }
    }
}

/// A region that holds one key.
#[derive(Clone, Default, Debug)]
struct Region {
    clock: VersionVector,
    dots: DotMap,
    value: Value,
}

/// A record that changes one key, as sent to the other regions.
#[derive(Clone, Debug)]
struct Record {
    dot: Dot,
    /// Its origin's version vector, including this record.
    clock: VersionVector,
    delta: Delta,
}

impl Region {
    fn receive(&mut self, record: &Record) {
        let clocks = Clocks { own: &self.clock, theirs: &record.clock };
        let mut delta = record.delta.clone();
        let changes = match delta.take_places() {
            Some(places) => self.dots.join_taken((&delta, places), clocks, &self.value),
            None => self.dots.join(&delta, clocks, &self.value),
        };
        self.value.change(&changes, &self.dots);
        self.clock.advance(record.dot);
    }

    /// Runs a command as the store would. Returns `None` if it changes nothing here, or if the key
    /// has another type.
    fn command(&self, command: Command, dot: Dot, held: &VersionVector) -> Option<(Record, Event)> {
        let (place, act) = command.part(dot);
        let (now, kind) = (self.value.kind(), place.kind());
        let is_there = self.value.get(&place).is_some();
        let is_last = is_there && self.value.0.keys().filter(|at| at.kind().is_some()).count() == 1;
        let is_whole = match command {
            Command::Delete if now.is_some() => true,
            Command::Delete => return None,
            Command::Set(_) | Command::Put => true,
            Command::Expire(_) if now.is_none() => return None,
            Command::Expire(_) => false,
            _ if now.is_some() && now != kind => return None,
            Command::Remove(..) if !is_there => return None,
            Command::Remove(..) => is_last,
            _ => now.is_none(),
        };
        let mut dots = self.dots.clone();
        let mut delta = Delta { is_whole, ..Delta::default() };
        let nothing = |sums| CellDelta { writes: Some(Vec::new()), sums };
        if is_whole {
            let cleared = dots.clear().into_iter();
            delta.places = cleared.map(|(place, sums)| (place, nothing(sums))).collect();
        }
        match &act {
            Act::Write(value) => {
                let mut write = Write::new(dot, value.clone());
                if let Command::Update(..) = command {
                    write.is_ordered = true;
                    write.root = self.dots.root(&place).filter(|_| is_there).unwrap_or(dot);
                }
                let sums = dots.hold(&place, Some(write.clone()));
                delta.places.insert(place.clone(), CellDelta { writes: Some(vec![write]), sums });
            }
            Act::Remove if is_whole => {}
            Act::Remove => {
                let sums = dots.hold(&place, None);
                delta.places.insert(place.clone(), nothing(sums));
            }
            Act::Add(by) => {
                let stable = self.value.get(&place).filter(|_| !is_whole);
                let sum = dots.add(&place, dot, held, (*by).into(), stable, None);
                let incoming = delta.places.remove(&place).unwrap_or_else(|| match is_whole {
                    true => CellDelta::nothing(),
                    false => CellDelta::default(),
                });
                delta.places.insert(place.clone(), incoming.with(sum));
            }
        }
        let mut clock = self.clock.clone();
        clock.advance(dot);
        let deadline = self.value.get(&Place::Deadline).filter(|_| !is_whole && kind.is_some());
        let saw_deadline = deadline.map(|it| u64::from_le_bytes(it[..].try_into().expect("a u64")));
        dots.keep_deadline(dot, saw_deadline.zip(Some(&clock)));
        delta.kept.add_write(saw_deadline.map(|deadline_ms| KeptDeadline { dot, deadline_ms }));
        let read = matches!(command, Command::Update(..)).then(|| self.value.get(&place));
        let event = Event { dot, past: 0, is_whole, place, act, saw_deadline, read };
        let record = Record { dot, clock, delta };
        let mut receiver = self.clone();
        receiver.receive(&record);
        assert_eq!(
            (receiver.dots.cells, receiver.dots.kept.deadlines),
            (dots.cells, dots.kept.deadlines),
            "the writer and a receiver have equal metadata"
        );
        Some((record, event))
    }
}

/// Client commands, grouped by the parts of a key that they change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Command {
    /// SET.
    Set(u8),
    /// SET of a value that no other command writes.
    Put,
    /// An ordered command that reads a string or an element, and writes such a value.
    Update(Kind, u8),
    /// HSET, SADD (with an empty value), ZADD, LSET, SETRANGE.
    Write(Kind, u8, u8),
    /// INCRBY, HINCRBY, ZINCRBY.
    Add(Kind, u8, i64),
    /// HDEL, SREM, ZREM, LPOP.
    Remove(Kind, u8),
    /// DEL.
    Delete,
    /// PEXPIREAT, or PERSIST if it is 0.
    Expire(u8),
}

impl Command {
    fn part(self, dot: Dot) -> (Place, Act) {
        let string = || Place::In(Kind::String, Box::default());
        let place = |kind, name: u8| match kind {
            Kind::String => string(),
            kind => Place::In(kind, [name].into()),
        };
        match self {
            Command::Set(value) => (string(), Act::Write(bytes(value.into()))),
            Command::Put => (string(), Act::Write(bytes(dot.stamp.0 as i64))),
            Command::Update(kind, name) => {
                (place(kind, name), Act::Write(bytes(dot.stamp.0 as i64)))
            }
            Command::Write(kind, name, value) => {
                (place(kind, name), Act::Write(bytes(value.into())))
            }
            Command::Add(kind, name, by) => (place(kind, name), Act::Add(by)),
            Command::Remove(kind, name) => (place(kind, name), Act::Remove),
            Command::Delete => (string(), Act::Remove),
            Command::Expire(0) => (Place::Deadline, Act::Write(Box::default())),
            Command::Expire(at) => {
                (Place::Deadline, Act::Write(u64::from(at).to_le_bytes().into()))
            }
        }
    }
}
