//! Finds the values that a merge hides, for the conflict log (P12).
//!
//! A value is hidden while a key's metadata holds it and reads do not show it:
//!
//! * a sibling that differs from the latest one,
//! * increments of a value that a concurrent write made non-numeric, and
//! * every value whose type differs from that of the key's latest write.
//!
//! A merge can hide a value without writing anything, for example by deleting a later sibling. The
//! log therefore gets the difference between the hidden values before and after each merge.

use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::Dot;

use super::Conflict;
use crate::Kind;
use crate::crdt::cell::Cell;
use crate::crdt::effects::exact_score;
use crate::crdt::handler::shown;
use crate::crdt::sketch::PRESENCE;
use crate::crdt::{Amount, Class, Delta, DotMap, Place, Write};
use crate::hyperloglog::{Registers, Update};
use crate::record::codec::Table;

/// A type conflict repeats its winner for each hidden element, so it keeps only this much of it.
const WINNER_BYTES_MAX: usize = 256;

/// The values of a key that are hidden before a merge.
pub(crate) struct Hidden {
    /// The visible type, if the key has several.
    winner: Option<Class>,
    /// Covers only the places that the merge may change.
    values: BTreeMap<Place, Vec<Write>>,
}

impl DotMap {
    /// Call this before merging `delta`, and [`Hidden::new_conflicts`] afterwards.
    pub(crate) fn hidden_before(&self, delta: &Delta) -> Hidden {
        let winner = self.type_winner().map(|(class, ..)| class);
        let values = self.cells_of(delta, delta.is_whole).filter_map(|(place, cell)| {
            let values = hidden_values(place, cell, winner);
            (!values.is_empty()).then(|| (place.clone(), values))
        });
        Hidden { winner, values: values.collect() }
    }

    /// The visible type and its latest write, if the key has several types.
    fn type_winner(&self) -> Option<(Class, &Place, &Cell)> {
        if self.is_contested() { self.newest_cell() } else { None }
    }

    /// All cells, or those of the places that `delta` lists.
    fn cells_of<'d>(
        &'d self,
        delta: &'d Delta,
        is_all: bool,
    ) -> impl Iterator<Item = (&'d Place, &'d Cell)> {
        let all = is_all.then(|| self.cells.iter());
        let listed =
            (!is_all).then(|| delta.places.keys().filter_map(|it| self.cells.get_key_value(it)));
        let cells = all.into_iter().flatten().chain(listed.into_iter().flatten());
        cells.map(|(place, cell)| (place, &**cell))
    }
}

impl Hidden {
    /// Calls `record` for each value that is hidden in `dots`, after merging `delta`, and was not
    /// hidden before.
    pub(crate) fn new_conflicts(
        &self,
        (table, key): (Table, &[u8]),
        delta: &Delta,
        dots: &DotMap,
        mut record: impl FnMut(Conflict),
    ) {
        let type_winner = dots.type_winner();
        let winner = type_winner.map(|(class, ..)| class);
        let kept =
            type_winner.and_then(|(_, place, cell)| visible(place, cell)).map(Write::shortened);
        let mut lose = |class: Class, name: &[u8], lost: Write, sibling: Option<Write>| {
            let winner = winner.filter(|winner| *winner != class);
            let types = winner.map(|winner| [winner, class].map(|it| type_name(it).into()));
            if let Some(kept) = if winner.is_some() { kept.clone() } else { sibling } {
                let (key, name) = (key.into(), name.into());
                record(Conflict { table, key, name, kept, lost, types, duplicate: None });
            }
        };
        let mut summary = Summary::default();
        for (place, cell) in dots.cells_of(delta, delta.is_whole || winner != self.winner) {
            let Some(class) = place.class() else { continue };
            for lost in self.newly_hidden(place, cell, delta, winner) {
                if !summary.absorbs(place, &lost) {
                    let latest = cell.writes().last().map(|write| client_form(place, write));
                    lose(class, &place.name(), lost, latest);
                }
            }
        }
        summary.into_values().for_each(|(class, lost)| lose(class, b"", lost, None));
    }

    fn newly_hidden(
        &self,
        place: &Place,
        cell: &Cell,
        delta: &Delta,
        winner: Option<Class>,
    ) -> Vec<Write> {
        let mut values = hidden_values(place, cell, winner);
        if !delta.is_whole && !delta.places.contains_key(place) {
            // The cell is unchanged, and only the visible type differs.
            let before = hidden_values(place, cell, self.winner);
            values.retain(|value| !before.contains(value));
        } else if let Some(before) = self.values.get(place) {
            values.retain(|value| !before.contains(value));
        }
        values
    }
}

/// Gathers the hidden places that mean nothing to a client by themselves.
#[derive(Default)]
struct Summary {
    /// The registers of a HyperLogLog, and their latest write.
    sketch: Option<(Dot, Registers)>,
    /// For each registered type, the latest write to an element that merges without conflicts.
    bookkeeping: BTreeMap<Kind, Dot>,
    /// The types that have a log entry of their own.
    logged: BTreeSet<Kind>,
}

impl Summary {
    /// Returns false if the value needs a log entry of its own.
    fn absorbs(&mut self, place: &Place, lost: &Write) -> bool {
        if let Place::Register(index) = *place {
            let (dot, registers) =
                self.sketch.get_or_insert_with(|| (lost.dot, Registers::default()));
            *dot = lost.dot.max(*dot);
            let rank = lost.value.first().filter(|_| index != PRESENCE);
            registers.extend(rank.and_then(|rank| Update::new(index, *rank)));
        } else if let Some(kind) = place.kind().filter(|_| place.merges_by_maximum()) {
            let dot = self.bookkeeping.entry(kind).or_insert(lost.dot);
            *dot = lost.dot.max(*dot);
        } else {
            self.logged.extend(place.kind());
        }
        place.merges_by_maximum()
    }

    /// The registers as one sketch, and an empty value for each registered type that no entry
    /// stands for.
    fn into_values(self) -> impl Iterator<Item = (Class, Write)> {
        let sketch = self.sketch.map(|(dot, registers)| {
            (Class::Sketch, Write::new(dot, registers.encode_canonical().into()))
        });
        let others = self.bookkeeping.into_iter().filter(move |it| !self.logged.contains(&it.0));
        let empty = |(kind, dot)| (Class::Plain(kind), Write::new(dot, Box::default()));
        sketch.into_iter().chain(others.map(empty))
    }
}

/// The hidden values of one place, in client-visible form. `winner` is as in [`Hidden`].
fn hidden_values(place: &Place, cell: &Cell, winner: Option<Class>) -> Vec<Write> {
    let mut values = Vec::new();
    if let ([earlier @ .., latest], true) = (cell.originals(), cell.has_siblings(place)) {
        let losers = earlier.iter().filter(|write| write.conflicts_with(latest, place));
        values.extend(losers.map(|write| client_form(place, write)));
    }
    values.extend(ignored_increments(place, cell));
    if winner.zip(place.class()).is_some_and(|(winner, class)| winner != class) {
        match *place {
            Place::Register(_) => values.extend_from_slice(cell.writes()),
            _ => values.extend(visible(place, cell)),
        }
    }
    values
}

/// The sum of the increments, if the value that they apply to is not a number.
fn ignored_increments(place: &Place, cell: &Cell) -> Option<Write> {
    let reading = cell.reading().filter(|_| place.kind() != Some(Kind::SortedSet))?;
    let (added, base) = (reading.added?, client_form(place, cell.writes().last()?));
    let dot = cell.increments().max()?;
    let is_ignored = Amount::of_text(&base.value).is_none();
    is_ignored.then(|| Write::new(dot, added.to_text().into_bytes().into()))
}

/// The value that a read shows if the place has the visible type, ignoring any conflict handler.
pub(super) fn visible(place: &Place, cell: &Cell) -> Option<Write> {
    let (reading, dot) = (cell.reading()?, cell.newest()?);
    let base = cell.writes().last().map(|write| client_form(place, write));
    let sum = if place.kind() == Some(Kind::SortedSet) {
        exact_score(reading).map(|score| score.to_float().to_string())
    } else {
        let number = base.as_ref().map_or(Some(Amount::ZERO), |it| Amount::of_text(&it.value));
        number.zip(reading.added).map(|(number, added)| number.plus(added).to_text())
    };
    sum.map(|sum| Write::new(dot, sum.into_bytes().into())).or(base)
}

fn client_form(place: &Place, write: &Write) -> Write {
    match (place, place.kind()) {
        (Place::In(Kind::Set, member), _) => Write::new(write.dot, member.clone()),
        (_, Some(_)) if !place.merges_by_maximum() => shown(place, write),
        _ => Write::new(write.dot, Box::default()),
    }
}

impl Write {
    /// The form in which the conflict log repeats a value that hides many others.
    pub(crate) fn shortened(self) -> Write {
        Write::new(self.dot, self.value[..self.value.len().min(WINNER_BYTES_MAX)].into())
    }
}

/// The name that TYPE returns, except that a HyperLogLog is told apart from other strings.
pub(super) fn type_name(class: Class) -> &'static [u8] {
    match class {
        Class::Plain(kind) => kind.name().as_bytes(),
        Class::Sketch => b"hyperloglog",
    }
}
