//! Gives a plain write and the concurrent ordered ones a serial order (ADR 87).
//!
//! The ordered writes have replied without having seen the plain one, so it has to count as the
//! last. Two rules achieve that:
//!
//! * A plain value wins over a concurrent ordered one, whatever their timestamps are.
//! * An ordered write that replaces a value is *derived*, and inherits that value's *root*: the dot
//!   of the write that began the series. Whoever removes one write of a series removes the later
//!   ones too, so a delete needs no tombstone, and spares a value that was created anew.
//!
//! A root that its writer had compacted is [`Dot::STABLE`]. Every concurrent write has observed it.

use std::collections::BTreeMap;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, VersionVector};

use super::cell::Cell;
use super::{CellDelta, Clocks, CounterRun, Delta, DotMap, Place, Write};

/// How the values of an effect merge with concurrent ones.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Order {
    /// Any replica may have written them.
    #[default]
    Plain,
    /// The default home or a primary has written them.
    Ordered,
    /// The same, for an effect with one value, which continues the series with this root.
    Derived(Dot),
}

impl Order {
    /// The root of a value that the record `dot` writes.
    pub(crate) fn root(self, dot: Dot) -> Dot {
        if let Order::Derived(root) = self { root } else { dot }
    }
}

impl Write {
    /// Whether it wins over concurrent ordered writes. A stable value is older than any other.
    pub(super) fn takes_precedence(&self) -> bool {
        self.dot != Dot::STABLE && (!self.is_ordered || is_planted(Defect::OrderedWriteWins))
    }

    /// Whether the other side of a join has observed the root of this write, and ended its series.
    /// `here` is the version vector of this write's side, and `there` that of `writes` and `runs`.
    pub(super) fn is_overruled(
        &self,
        (writes, runs): (&[Write], &[CounterRun]),
        here: &VersionVector,
        there: &VersionVector,
    ) -> bool {
        if self.root == self.dot || !there.covers(self.root) {
            return false;
        }
        // Only one side may have compacted the root. The other side's value is still of the same
        // series if this side has observed it, because an overwrite would have ended the series.
        let is_compacted = |first: Dot| self.root == Dot::STABLE && here.covers(first);
        let continues = |root: Dot| root == self.root || root == Dot::STABLE || is_compacted(root);
        !writes.iter().any(|write| continues(write.root))
            && !runs.iter().any(|run| run.counts() && is_compacted(run.first))
            && !is_planted(Defect::OrderedWriteOutlivesBase)
    }

    fn has_stable_root(&self) -> bool {
        self.root == Dot::STABLE && self.dot != Dot::STABLE
    }
}

fn string_writes(places: &BTreeMap<Place, CellDelta>) -> &[Write] {
    places.get(&Place::string()).and_then(|cell| cell.writes.as_deref()).unwrap_or_default()
}

impl DotMap {
    /// Whether a value continues a series whose root its writer had compacted.
    pub(crate) fn has_stable_roots(&self) -> bool {
        self.cells.iter().any(|(_, cell)| cell.writes().iter().any(Write::has_stable_root))
    }

    /// The root that an ordered write inherits from the stored value of a place, unless that value
    /// results from several writes.
    pub(crate) fn root(&self, place: &Place) -> Option<Dot> {
        if self.has_patches() {
            return None;
        }
        let Some(cell) = self.cells.get(place) else { return Some(Dot::STABLE) };
        let write = cell.writes().last().filter(|write| !write.is_restored)?;
        cell.increments().next().is_none().then_some(write.root)
    }

    /// A string that consists of patches has no write of its own, but is a stable one on a replica
    /// that has compacted it. This gives it that write before a join that continues it.
    pub(super) fn stand_in_for_patches(
        &mut self,
        places: &BTreeMap<Place, CellDelta>,
        theirs: &VersionVector,
    ) {
        if !self.has_patches() || !self.strings().is_empty() {
            return;
        }
        let mut patches = self.cells.iter().filter(|(place, _)| place.is_patch());
        if string_writes(places).iter().any(Write::has_stable_root)
            && patches.any(|(_, cell)| cell.writes().iter().any(|it| theirs.covers(it.dot)))
        {
            let sums = self.cells.get(&Place::string()).map(|cell| cell.sums().to_vec());
            let cell = Cell::of_parts(vec![stand_in()], sums.unwrap_or_default());
            self.cells.insert(Place::string(), Box::new(cell));
        }
    }

    /// The same for a state transfer from a replica that has not compacted the patches.
    pub(super) fn with_stand_in(&self, delta: &Delta, clocks: Clocks<'_>) -> Option<Delta> {
        if !delta.is_whole || !self.strings().iter().any(Write::has_stable_root) {
            return None;
        }
        let patches = delta.places.iter().filter(|(place, _)| place.is_patch());
        let mut writes = patches.flat_map(|(_, cell)| cell.writes.iter().flatten());
        if !string_writes(&delta.places).is_empty() || !writes.any(|it| clocks.own.covers(it.dot)) {
            return None;
        }
        let mut delta = delta.clone();
        delta.places.entry(Place::string()).or_default().writes = Some(vec![stand_in()]);
        Some(delta)
    }
}

/// A stable write that only shows that a series goes on. The join that it is made for drops it.
pub(super) fn stand_in() -> Write {
    Write::new(Dot::STABLE, Box::default())
}
