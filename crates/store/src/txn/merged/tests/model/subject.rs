//! Reads and writes each merging type as numbered places that hold numbers.

use trefoil_json::{Number, Text};

use super::super::*;
use super::specification::{Milli, Values};
use crate::crdt::Amount;
use crate::hyperloglog::Sketch;
use crate::stream::{Stream, StreamEntry, StreamId};
use crate::types::json::tests::{steps as path_of, text as json_text};
use crate::types::json::{Change, Json, JsonEdit};

/// The places of a hash, a sorted set, a set, a sketch or a JSON object.
pub(super) const PLACES: u64 = 2;
/// The document of [`Subject::Json`] before the first step.
pub(super) const DOCUMENT: &str = r#"{"a":0,"b":0}"#;

/// A merging type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Subject {
    String,
    Hash,
    SortedSet,
    /// The integer members of one object.
    Json,
    Set,
    /// The registers of a HyperLogLog.
    Sketch,
    /// Every element is a new place, and holds the number of that place.
    List,
    /// Every entry is a new place, and holds the number of that place.
    Stream,
}

pub(super) fn to_text(number: Milli) -> String {
    let sign = if number < 0 { "-" } else { "" };
    let text = format!("{sign}{}.{:03}", number.abs() / 1_000, number.abs() % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn of_text(text: &[u8]) -> Milli {
    let text = std::str::from_utf8(text).expect("a number");
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    assert!(fraction.len() <= 3, "no sum of thousandths is {text}");
    format!("{whole}{fraction:0<3}").parse().expect("a number")
}

fn to_float(number: Milli) -> f64 {
    to_text(number).parse().expect("a number")
}

fn of_float(number: f64) -> Milli {
    of_text(number.to_string().as_bytes())
}

fn to_score(number: Milli) -> Score {
    Score::new(to_float(number)).expect("a number")
}

/// The number as an `i64`, if it is within that range.
pub(super) fn to_integer(number: Milli) -> Option<i64> {
    (number / 1_000).try_into().ok()
}

fn name(place: u64) -> [u8; 1] {
    [b'a' + place as u8]
}

fn place_of(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("the number of a place"))
}

fn edit_json(txn: &mut Txn<'_>, key: &Key<'_>, place: u64, change: Change<'_>) {
    let edits = [JsonEdit { path: &path_of(["a", "b"][place as usize]), change }];
    let plan = txn.plan_json(key, &edits).expect("it fits");
    txn.edit_json(key, &edits, plan);
}

impl Subject {
    /// The number that a client reads for an exact one.
    pub(super) fn rounded(self, number: Milli) -> Milli {
        match self {
            Subject::SortedSet => of_float(to_float(number)),
            Subject::Json if to_integer(number).is_none() => of_float(to_float(number)),
            _ => number,
        }
    }

    /// The result of an increment on a single server, if it is too large to have a fraction.
    pub(super) fn sum(self, before: Milli, by: Milli) -> Milli {
        match self {
            Subject::SortedSet => of_float(to_float(before) + to_float(by)),
            _ => before + by,
        }
    }

    /// The places of a list or a stream, in order.
    pub(super) fn sequence(self, txn: &mut Txn<'_>, key: &Key<'_>) -> Vec<u64> {
        if self == Subject::Stream {
            return entries(txn, key).into_iter().map(|(_, place)| place).collect();
        }
        let mut places = Vec::new();
        if let Ok(Some(list)) = txn.list(key) {
            list.walk(Direction::Forward, 0, |value| {
                places.push(place_of(value));
                ControlFlow::Continue(())
            });
        }
        places
    }

    pub(super) fn read(self, txn: &mut Txn<'_>, key: &Key<'_>) -> Values {
        match self {
            Subject::List | Subject::Stream => {
                self.sequence(txn, key).into_iter().map(|place| (place, 0)).collect()
            }
            _ => (0..PLACES).filter_map(|at| Some((at, self.get(txn, key, at)?))).collect(),
        }
    }

    fn get(self, txn: &mut Txn<'_>, key: &Key<'_>, place: u64) -> Option<Milli> {
        let name = name(place);
        match self {
            Subject::String if place == 0 => Some(of_text(txn.string(key).ok()??.bytes())),
            Subject::Hash => Some(of_text(txn.hash(key).ok()??.get(&name)?.value)),
            Subject::SortedSet => Some(of_float(txn.sorted_set(key).ok()??.score(&name)?.value())),
            Subject::Set => txn.set(key).ok()??.get(&name).map(|_| 0),
            Subject::Sketch => {
                let registers = Sketch::parse(txn.string(key).ok()??.bytes()).ok()?.registers();
                let update = registers.ok()?.updates().find(|it| u64::from(it.index) == place);
                update.map(|it| it.rank.into())
            }
            Subject::Json => {
                let document = Text::of_value(txn.peek_elements::<Json>(key).ok()??.root()?);
                let member =
                    document.as_str().split([':', ',', '}']).nth(1 + 2 * place as usize)?;
                let float = || of_float(member.parse().expect("a number"));
                Some(member.parse::<i64>().map_or_else(|_| float(), |it| Milli::from(it) * 1_000))
            }
            Subject::String | Subject::List | Subject::Stream => None,
        }
    }

    /// Writes a place. A list takes `number` as the index of the new element.
    pub(super) fn write(self, txn: &mut Txn<'_>, key: &Key<'_>, place: u64, number: Milli) {
        let (name, text) = (name(place % PLACES), to_text(number));
        match self {
            Subject::String => _ = txn.put(key, text.as_bytes().into(), Deadline::None),
            Subject::Hash => _ = txn.edit_hash(key).expect("a hash").set(&name, text.as_bytes()),
            Subject::SortedSet => {
                txn.edit_sorted_set(key).expect("a sorted set").put(&name, to_score(number));
            }
            Subject::Json => edit_json(txn, key, place, Change::Set(&json_text(&text))),
            Subject::Set => _ = txn.edit_set(key).expect("a set").add(&name),
            Subject::Sketch => {
                let updates = Update::new(place as u16, number as u8).into_iter();
                txn.raise_registers(key, updates, Encoding::Sparse).expect("a sketch");
            }
            Subject::List => {
                txn.edit_list(key).expect("a list").insert(number as u64, &place.to_le_bytes());
            }
            Subject::Stream => {
                let mut stream = txn.edit_stream(key).expect("a stream");
                let id = stream.next_id().expect("there are ids left");
                stream.add(id, [(&b"f"[..], &place.to_le_bytes()[..])].into_iter());
            }
        }
    }

    /// Increments a place as a command does, which computes the sum from the value that it reads.
    pub(super) fn add(self, txn: &mut Txn<'_>, key: &Key<'_>, place: u64, by: Milli) {
        let (name, before) = (name(place), self.get(txn, key, place).unwrap_or(0));
        let sum = before + by;
        let (amount, text) = (Amount::of_text(to_text(by).as_bytes()), to_text(sum));
        match self {
            Subject::String => _ = txn.increase(key, amount, text.as_bytes()),
            Subject::Hash => {
                let field = Field { name: &name, value: text.as_bytes(), deadline: None };
                txn.edit_hash(key).expect("a hash").increase(field, amount);
            }
            Subject::SortedSet => {
                let mut sorted = txn.edit_sorted_set(key).expect("a sorted set");
                let sum = Score::new(to_float(before) + to_float(by)).expect("a number");
                sorted.increase(&name, sum, to_float(by));
            }
            Subject::Json => {
                let [by, sum] =
                    [by, sum].map(|it| Number::Integer(to_integer(it).expect("an i64")));
                edit_json(txn, key, place, Change::Increment { by, sum });
            }
            _ => unreachable!("{self:?} has no increments"),
        }
    }

    /// Removes a place that exists.
    pub(super) fn remove(self, txn: &mut Txn<'_>, key: &Key<'_>, place: u64) {
        let name = name(place % PLACES);
        match self {
            Subject::String => _ = txn.delete(key),
            Subject::Hash => _ = txn.edit_hash(key).expect("a hash").remove(&name),
            Subject::SortedSet => _ = txn.edit_sorted_set(key).expect("a sorted set").remove(&name),
            Subject::Set => _ = txn.edit_set(key).expect("a set").remove(&name),
            Subject::List => {
                let index = self.sequence(txn, key).iter().position(|it| *it == place);
                txn.edit_list(key).expect("a list").remove(index.expect("it exists") as u64, 1);
            }
            Subject::Stream => {
                let entry = entries(txn, key).into_iter().find(|it| it.1 == place);
                txn.edit_stream(key).expect("a stream").delete(entry.expect("it exists").0);
            }
            Subject::Json | Subject::Sketch => unreachable!("{self:?} keeps its places"),
        }
    }
}

/// The id and the place of each entry of a stream.
fn entries(txn: &mut Txn<'_>, key: &Key<'_>) -> Vec<(StreamId, u64)> {
    let Ok(Some(stream)) = txn.peek_elements::<Stream>(key) else {
        return Vec::new();
    };
    let place = |it: StreamEntry<'_>| place_of(&it.fields().next().expect("a field").1.to_bytes());
    stream.ascending(StreamId::MIN).map(|it| (it.id(), place(it))).collect()
}
