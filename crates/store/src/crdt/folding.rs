//! Moves a key's metadata between its dot map and the forms in which writes are deferred.

use trefoil_clock::{Dot, Hlc, VersionVector};

use super::cell::Cell;
use super::deferred::{Counter, Counters, Folded};
use super::names::PlaceName;
use super::terms::newest_term;
use super::{DotMap, Place, Write};

/// Describes a dot map that deferred writes build on.
#[derive(Default)]
pub(super) struct Base {
    /// Covers all its dots, and those of the runs that it has given to the counters.
    pub(super) dots: VersionVector,
    /// At least its newest term.
    pub(super) term: Option<Dot>,
    /// It may not be compacted before `dots` are stable, even if it had only runs.
    pub(super) is_kept: bool,
}

/// Applies a deferred write to a dot map, given the dots of the key that it has observed.
pub(crate) trait Fold: Fn(&mut DotMap, &Folded<'_>, &VersionVector) {}

impl<F: Fn(&mut DotMap, &Folded<'_>, &VersionVector)> Fold for F {}

impl Base {
    /// Applies the key's next deferred write to its dot map.
    pub(super) fn fold(&mut self, dots: &mut DotMap, write: &Folded<'_>, apply: &impl Fold) {
        self.dots.advance(write.dot);
        self.term = self.term.max(write.details.term);
        apply(dots, write, &self.dots);
    }
}

impl DotMap {
    /// Whether a write that has observed all its dots needs nothing from it but terms and runs.
    fn is_settled(&self) -> bool {
        let is_plain = |writes: &[Write]| matches!(writes, [] | [Write { is_restored: false, .. }]);
        !self.is_contested()
            && self.expired.ends().len() == 0
            && !self.relies_on_kept()
            && !self.has_patches()
            && self.cells.values().all(|cell| is_plain(cell.writes()))
    }

    /// Prepares it for deferred writes on top, by moving its runs to `counters`. Returns `None`,
    /// having changed nothing, if it has a conflict or an unusual state.
    pub(super) fn become_base(&mut self, key: &[u8], counters: &mut Counters) -> Option<Base> {
        let has_room = |place: &Place| {
            let parts = PlaceName::of(place).parts();
            parts.is_some_and(|(_, name)| matches!(counters.get(key, name), Ok(None)))
        };
        let counted = || self.cells.iter().filter(|(_, cell)| !cell.sums().is_empty());
        if !self.is_settled()
            || counters.admits(key, None) != (true, false)
            || !counted().all(|(place, _)| has_room(place))
        {
            return None;
        }
        let is_kept = self.kept_until.ends().len() > 0;
        let mut base = Base { dots: self.kept_until.clone(), term: None, is_kept };
        self.kept.deadlines.iter().for_each(|it| base.dots.advance(it.dot));
        self.cells.retain(|place, cell| {
            cell.writes().iter().for_each(|write| base.dots.advance(write.dot));
            base.term = base.term.max(newest_term(cell.writes()));
            if let Some(parts) = PlaceName::of(place).parts().filter(|_| !cell.sums().is_empty()) {
                cell.sums().iter().for_each(|run| base.dots.advance(run.last_dot()));
                let value = || cell.writes().first().map(|write| &write.value);
                counters.update(key, parts, value, |it| it.runs = cell.sums().to_vec());
                *cell = Cell::of_parts(cell.writes().to_vec(), Vec::new());
            }
            !cell.is_empty()
        });
        Some(base)
    }

    /// Takes back the runs of a place, after all deferred writes to it.
    pub(super) fn absorb(&mut self, counter: Counter) {
        if counter.runs.is_empty() {
            return;
        }
        let place = counter.place();
        let mut cell = self.cells.open(&place, Cell::default);
        let mut writes = cell.writes().to_vec();
        if counter.counts() {
            let stable = || Write::new(Dot::STABLE, Box::default());
            let write = writes.pop().unwrap_or_else(stable);
            writes.extend(counter.base().map(|base| Write { value: base.into(), ..write }));
        }
        *cell = Cell::of_parts(writes, counter.runs);
    }

    /// Notes that a write at `stamp`, which kept a deadline, had observed these increments.
    pub(super) fn mark_increments_timed(&mut self, counter: &Counter, stamp: Hlc) {
        let observed = counter.runs.iter().filter(|run| run.counts() && run.last <= stamp);
        observed.for_each(|run| self.kept.timed.advance(run.last_dot()));
    }

    /// The only write in the register of a place of a [`Base`].
    pub(super) fn register(&self, place: PlaceName<'_>) -> Option<&Write> {
        self.cells.get(&place.to_place()?)?.writes().last()
    }
}
