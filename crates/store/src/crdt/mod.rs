//! What concurrent writes of several regions make of a key: the same everywhere, whatever the order they come in.
//!
//! A key is a set of [places](Place): its string, the fields of a hash, the members of a set. A record says of some of
//! them what they hold now, as of the clock of who made it ([`Delta`]); for places that it doesn't list nothing changes,
//! or, if it speaks of the whole key, they hold nothing. Who hears it drops what the speaker had seen and does not have
//! any more, keeps what he had not seen, and adds what is new: the causal join of Almeida, Shoker and Baquero, "Delta
//! State Replicated Data Types" (2018). So a delete takes what it saw and leaves no trace, and a value that nobody has
//! seen gone stays.
//!
//! Most of a key has long been seen by everybody. That is *settled* and lies in the store as the value of any key, with
//! nothing beside it. [`DotMap`] is the rest: what was written so lately that a record may yet come from somebody who has not
//! seen it. It is a core: it says what is to be changed in the value, and changes nothing itself.
//!
//! Invariants, which `tests` holds against a specification that knows nothing of clocks:
//! * Who has heard the same records shows the same, and the same as if he had settled nothing.
//! * Records come in an order in which nobody hears one before those that its speaker had seen.
//! * A place that was written lately has a cell. If two kinds of values compete for a key, all of it is in cells.
//! * Where a key has become another one, or nothing, by records that did not speak of all of it, others may go on with
//!   what it was. Nothing of it is forgotten until everybody knows.

mod amount;
mod arena_map;
mod cell;
mod cells;
mod codec;
mod conflicts;
mod deferred;
mod dot_store;
pub(crate) mod effects;
pub(crate) mod handler;
pub mod position;
mod progress;
mod resume_points;
pub(crate) mod sketch;
mod state;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Hlc, VersionVector};

use crate::Kind;
use crate::record::DecodeError;
pub use amount::Amount;
use cell::Cell;
pub use cell::{CellDelta, CellValue, Clocks, CounterRun, Write};
use cells::{CellMut, Cells};
pub(crate) use codec::put_clock;
pub(crate) use codec::sums_to_bytes;
pub use codec::{clock_of_bytes, clock_to_bytes};
pub use conflicts::{Conflict, Conflicts};
use effects::PlaceValue;
pub use handler::{Compile, Handler, Resolver, Siblings};
pub use progress::{RegionProgress, ShardOwnership};
pub use sketch::Class;
pub use state::LastWrites;
pub(crate) use state::{CrdtState, StripeMeta};

/// A part of a key that is written by itself.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// When the key expires. It does not make a key exist.
    Deadline,
    /// A string (its name is empty), a field, a member, a position in a list.
    In(Kind, Box<[u8]>),
    /// A register of a HyperLogLog.
    Register(u16),
}

impl Place {
    /// Where a string is.
    pub(crate) fn string() -> Place {
        Place::In(Kind::String, Box::default())
    }

    /// Whether concurrent writes resolve to the bytewise largest value instead of becoming siblings.
    fn merges_by_maximum(&self) -> bool {
        match self {
            Place::In(Kind::Stream, name) => crate::stream::merges_by_maximum(name),
            _ => matches!(self, Place::Register(_)),
        }
    }

    pub(crate) fn kind(&self) -> Option<Kind> {
        match self {
            Place::Deadline | Place::Register(_) => None,
            Place::In(kind, _) => Some(*kind),
        }
    }

    /// Whether others may go on from it, who write later than this.
    fn is_valid(&self, latest: Hlc) -> bool {
        match self {
            Place::In(Kind::List, position) => position::is_valid(position, latest),
            _ => true,
        }
    }
}

/// What a record says of a key.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Delta {
    /// Places that are not listed hold nothing.
    pub is_whole: bool,
    /// What is said of places.
    pub places: BTreeMap<Place, CellDelta>,
}

impl Delta {
    /// Looks at what came from another region, which had seen nothing later than this.
    pub(crate) fn check(&self, latest: Hlc) -> Result<(), DecodeError> {
        let is_valid = self.places.keys().all(|place| place.is_valid(latest));
        if is_valid { Ok(()) } else { Err(DecodeError::NotAValue) }
    }
}

/// The value of a key as it lies in the store.
pub trait StoredValue {
    /// What it is. None: there is none.
    fn kind(&self) -> Option<Kind>;

    /// Its type for merging.
    fn class(&self) -> Option<Class> {
        self.kind().map(Class::Plain)
    }

    /// What a place of it holds.
    fn get(&self, place: &Place) -> Option<Box<[u8]>>;

    /// Whether it holds nothing besides these places; its deadline does not count.
    fn has_only(&self, places: &mut dyn Iterator<Item = &Place>) -> bool;
}

/// What is to be changed in the value that the store holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    /// All of it goes first.
    pub clears: bool,
    /// Then these places get what [`DotMap::reading`] says, or nothing.
    pub places: Vec<Place>,
}

/// What was written lately to a key, see the module.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DotMap {
    cells: Cells,
    /// Nothing is forgotten before this is settled.
    pub(crate) kept_until: VersionVector,
}

impl DotMap {
    /// Hears what a record says; `shown` is the value that the key has now. A record that is heard again changes nothing.
    pub fn join(&mut self, delta: &Delta, clocks: Clocks<'_>, shown: &impl StoredValue) -> Changes {
        if clocks.own.includes(clocks.theirs) {
            return Changes { clears: false, places: Vec::new() };
        }
        for (place, incoming) in &delta.places {
            self.cell(place, shown).join(incoming, clocks);
        }
        if delta.is_whole {
            self.cells.retain(|place, cell| {
                if !delta.places.contains_key(place) {
                    cell.join(&CellDelta::nothing(), clocks);
                }
                !cell.is_empty()
            });
        } else {
            for place in delta.places.keys() {
                if self.cells.get(place).is_some_and(|cell| cell.is_empty()) {
                    self.cells.remove(place);
                }
            }
        }
        let before = shown.class();
        let after = if delta.is_whole { self.newest_kind() } else { self.kind_after(delta, shown) };
        let clears = delta.is_whole || after != before;
        if clears && !delta.is_whole && shown.get(&Place::Deadline).is_some() {
            // It outlives what it was given to.
            self.cell(&Place::Deadline, shown);
        }
        let is_another = before.is_some() && after != before;
        if is_another || after.is_none() {
            self.keep_until(clocks.own);
            self.keep_until(clocks.theirs);
        }
        let is_shown = |place: &&Place| {
            after.is_some() && place.class().is_none_or(|kind| Some(kind) == after)
        };
        let places = match clears {
            true => self.cells.keys().filter(is_shown).cloned().collect(),
            false => delta.places.keys().filter(is_shown).cloned().collect(),
        };
        Changes { clears, places }
    }

    /// Prepares for hearing all of a key from a region that does not count this one yet: what is settled there may be new here, and is
    /// never older than what is settled here.
    pub(crate) fn renew(&mut self, delta: &Delta) {
        for (place, incoming) in &delta.places {
            let stable = incoming.writes.iter().flatten().find(|write| write.dot == Dot::STABLE);
            let Some(stable) = stable.filter(|_| !self.cells.contains_key(place)) else {
                continue;
            };
            self.cells.insert(place.clone(), Box::new(Cell::stable(Some(stable.value.clone()))));
        }
    }

    /// Takes over what somebody else has of a key of which nothing is remembered here, by who does not count yet: what everybody
    /// else knows is new, too. But what was written here, and is gone, stays gone.
    pub(crate) fn begin(&mut self, delta: &Delta, own: &VersionVector) -> Changes {
        let is_new = |dot: Dot| dot == Dot::STABLE || !own.covers(dot);
        let cells = delta.places.iter().map(|(place, incoming)| {
            let writes =
                incoming.writes.iter().flatten().filter(|write| is_new(write.dot)).cloned();
            let sums = incoming.sums.iter().filter(|sum| is_new(sum.first)).copied();
            (place.clone(), Box::new(Cell::of_parts(writes.collect(), sums.collect())))
        });
        self.cells = cells.filter(|(_, cell)| !cell.is_empty()).collect();
        let kind = self.newest_kind();
        let is_shown =
            |place: &&Place| kind.is_some() && place.class().is_none_or(|of| Some(of) == kind);
        let places = self.cells.keys().filter(is_shown).cloned().collect();
        Changes { clears: true, places }
    }

    fn cell(&mut self, place: &Place, shown: &impl StoredValue) -> CellMut<'_> {
        self.cells.open(place, || Cell::stable(shown.get(place)))
    }

    /// What a place shows, if it was written lately. None: nothing.
    #[must_use]
    pub fn reading(&self, place: &Place) -> Option<CellValue<'_>> {
        let cell = self.cells.get(place)?;
        if place.merges_by_maximum() {
            let highest = cell.writes().iter().map(|write| &*write.value).max()?;
            return Some(CellValue { value: Some(highest), added: None });
        }
        cell.reading()
    }

    /// The values that compete for a place, the latest one last, if any do.
    pub(crate) fn competing(&self, place: &Place) -> Option<&[Write]> {
        let cell = self.cells.get(place).filter(|cell| cell.has_siblings(place))?;
        Some(cell.writes())
    }

    /// All that is here of a key whose value has these places, as it is told to who may lack any of it.
    pub(crate) fn whole(&self, value: Vec<(Place, PlaceValue)>) -> Delta {
        let stable = |value| Cell::stable(Some(value)).statement();
        let value = value.into_iter().filter_map(|(place, held)| Some((place, stable(held?))));
        let dots = self.cells.iter().map(|(place, cell)| (place.clone(), cell.statement()));
        // Of what is recent the cell says all.
        Delta { is_whole: true, places: value.chain(dots).collect() }
    }

    /// Prepares for hearing all of a key from a region that may have forgotten other things than this one: `stable` is what
    /// each of them knew to be settled, this one first.
    pub(crate) fn align(
        &mut self,
        delta: &mut Delta,
        (own, theirs): (&VersionVector, &VersionVector),
        shown: &impl StoredValue,
    ) {
        for (place, incoming) in &mut delta.places {
            self.cell(place, shown).align(incoming, own, theirs);
        }
    }

    /// Places that several values compete for.
    pub(crate) fn siblings(&self) -> impl Iterator<Item = (&Place, &[Write])> {
        let cells = self.cells.iter().filter(|(place, cell)| cell.has_siblings(place));
        cells.map(|(place, cell)| (place, cell.writes()))
    }

    pub(crate) fn has_siblings(&self) -> bool {
        self.siblings().next().is_some()
    }

    /// Forgets what everybody knows to be known to everybody: no record will come from who has not seen it. Whether
    /// there is nothing left to remember.
    pub fn compact(&mut self, stable: &VersionVector) -> bool {
        if !self.cells.is_empty() && !stable.includes(&self.kept_until) {
            return false;
        }
        self.kept_until = VersionVector::default();
        // What is hidden may have to be shown yet, and would be forgotten by some before others.
        let is_contested = self.is_contested();
        self.cells.retain(|place, cell| {
            // What a score shows may be rounded, and is added to exactly.
            let is_stable = cell.compact(stable) && !effects::is_rounded(place, cell.reading());
            !cell.is_empty() && (is_contested || !is_stable || cell.has_siblings(place))
        });
        self.cells.is_empty()
    }

    /// What the key is after a record that did not speak of all of it.
    fn kind_after(&self, delta: &Delta, shown: &impl StoredValue) -> Option<Class> {
        let before = shown.class();
        let is_gone = |place: &&Place| place.class().is_some() && self.reading(place).is_none();
        let mut gone = delta.places.keys().filter(is_gone).peekable();
        let is_emptied = gone.peek().is_some() && shown.has_only(&mut gone);
        let dots = self.kinds().0;
        let goes_on = !self.is_contested() && (dots == before || dots.is_none());
        if before.is_some() && goes_on && !is_emptied { before } else { self.newest_kind() }
    }

    /// Places that are not shown because the key is of this kind.
    #[must_use]
    pub fn hidden_by(&self, kind: Class) -> Vec<Place> {
        let is_hidden = |place: &&Place| place.class().is_some_and(|of| of != kind);
        match self.is_contested() {
            true => self.cells.keys().filter(is_hidden).cloned().collect(),
            false => Vec::new(),
        }
    }

    /// Whether values of several kinds compete for the key.
    fn is_contested(&self) -> bool {
        let (first, last) = self.kinds();
        first != last
    }

    /// The first and the last kind that places in cells are of.
    fn kinds(&self) -> (Option<Class>, Option<Class>) {
        // Only the first place may be none of a value.
        let first = self.cells.keys().take(2).find_map(Place::class);
        (first, self.cells.keys().next_back().and_then(Place::class))
    }

    /// The kind of the latest value.
    fn newest_kind(&self) -> Option<Class> {
        let cells = self.cells.iter();
        let newest = cells.filter_map(|(place, cell)| Some((cell.newest()?, place.class()?)));
        newest.max().map(|(_, kind)| kind)
    }
}

/// What a region does itself, having seen all that is here. What is returned has to be told beside what is written: others
/// may have heard more of a run of additions, which stays.
impl DotMap {
    /// A place holds this from now on, or nothing.
    pub fn hold(&mut self, place: &Place, by: Option<Write>) -> Vec<CounterRun> {
        let mut cell = self.cells.open(place, Cell::default);
        cell.replace(by);
        let sums = cell.sums().to_vec();
        if cell.is_empty() {
            drop(cell);
            self.cells.remove(place);
        }
        sums
    }

    /// The key holds nothing from now on.
    pub fn clear(&mut self) -> Vec<(Place, Vec<CounterRun>)> {
        self.cells.retain(|_, cell| {
            cell.replace(None);
            !cell.is_empty()
        });
        self.cells.iter().map(|(place, cell)| (place.clone(), cell.sums().to_vec())).collect()
    }

    /// The key has expired: as [`DotMap::clear`], but its deadline, which is this if nobody has changed it lately, stays
    /// for what others may have added.
    pub fn expire(&mut self, stable: Option<Box<[u8]>>) -> Vec<(Place, Vec<CounterRun>)> {
        let deadline = self.cells.remove(&Place::Deadline);
        let cleared = self.clear();
        self.cells
            .insert(Place::Deadline, deadline.unwrap_or_else(|| Box::new(Cell::stable(stable))));
        cleared
    }

    /// Something is added to what a place holds; `stable` is that, if nobody has changed it lately. `held` is what all
    /// others are known to have: a run of additions that they have all of is not gone on with.
    pub fn add(
        &mut self,
        place: &Place,
        dot: Dot,
        held: &VersionVector,
        by: Amount,
        stable: Option<Box<[u8]>>,
    ) -> CounterRun {
        self.cells.open(place, || Cell::stable(stable)).add(dot, held, by)
    }

    /// Whether a record of this region has written a place, or taken away what was there, as far as that is told.
    #[must_use]
    pub fn is_written_by(&self, place: &Place, dot: Dot) -> bool {
        self.cells.get(place).is_some_and(|cell| cell.is_written_by(dot))
    }

    /// The key is of another kind now, or gone, by a record that has this clock: nothing is forgotten before all know.
    pub fn keep_until(&mut self, clock: &VersionVector) {
        if !self.cells.is_empty() {
            self.kept_until.join(clock);
        }
    }

    /// Whether there is nothing to remember.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }
}
