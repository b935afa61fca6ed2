//! Decides whether a remote writer had observed everything that its write replaces.
//!
//! The join of such a write has the same result as a local write, and finds no conflict. Every
//! answer may be a false negative, which only costs the full join.

use trefoil_clock::VersionVector;

use super::cell::Cell;
use super::effects::field_of_bytes;
use super::{Amount, CellDelta, Class, Clocks, CounterRun, DotMap, Place, StoredValue, Write};
use crate::Kind;

impl DotMap {
    /// Whether no expiry, type conflict or kept deadline can affect a write that had `seen` these
    /// records. `class` is the type of the stored value.
    pub(crate) fn is_undisputed(&self, class: Option<Class>, seen: &VersionVector) -> bool {
        let (first, last) = self.kinds();
        first == last
            && (first.is_none() || first == class)
            && self.expired.ends().len() == 0
            && !self.relies_on_kept()
            && self.kept.deadlines.iter().all(|it| seen.covers(it.dot))
    }

    /// Whether a place has at most one value, which `seen` covers, and no increments.
    pub(crate) fn is_observed(&self, place: &Place, seen: &VersionVector) -> bool {
        self.cells.get(place).is_none_or(|cell| is_observed(cell, seen))
    }

    /// [`DotMap::is_observed`] for all places.
    pub(crate) fn is_all_observed(&self, seen: &VersionVector) -> bool {
        self.cells.values().all(|cell| is_observed(cell, seen))
    }

    /// Whether a place has at most one value, which is a number that `seen` covers. Concurrent
    /// increments don't matter, because they commute.
    pub(crate) fn is_observed_number(&self, place: &Place, seen: &VersionVector) -> bool {
        let is_number = |value| match place.kind() {
            Some(Kind::SortedSet) => true,
            Some(Kind::Hash) => Amount::of_text(field_of_bytes(value).0).is_some(),
            _ => Amount::of_text(value).is_some(),
        };
        match self.cells.get(place).map_or(&[][..], |cell| cell.writes()) {
            [] => true,
            [write] => seen.covers(write.dot) && is_number(&write.value),
            _ => false,
        }
    }

    /// Joins counter runs into a visible place, with the write that resets them, if any.
    pub(crate) fn join_runs(
        &mut self,
        (place, sums): (&Place, Vec<CounterRun>),
        write: Option<Write>,
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) {
        if place.kind() == Some(Kind::String) {
            self.load_string(|| shown.get(place));
        }
        let writes = write.map(|write| vec![write]);
        self.join_place(place, &CellDelta { writes, sums }, clocks, shown);
    }
}

fn is_observed(cell: &Cell, seen: &VersionVector) -> bool {
    matches!(cell, Cell::Single(write) if seen.covers(write.dot))
}
