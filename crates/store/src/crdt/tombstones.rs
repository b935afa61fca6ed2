//! Drops tombstones before they are causally stable, so that an outage leaves few (ADR 89).
//!
//! A removal leaves three things: the expiry that caused it, the key's deadline, and the counter
//! runs that it has reset. A *purge* is a record that removes them. It is an ordinary delta for a
//! key or place that its writer no longer has, so replicas converge whatever they decide.
//!
//! * An expiry tells a replica that has renewed the key to [restore](super::restore) it. It may go
//!   once each replica has either merged the expiry or had none of the expired writes before it.
//! * The deadline goes with the expiry. Without one, a DEL would have removed it too.
//! * A reset run matters only if its origin continues it, so only that origin purges it.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Hlc, Origin, VersionVector};

use super::cell::Cell;
use super::{CounterRun, Delta, DotMap, Place, StoredValue};
use crate::Kind;

/// A purge of a key that still exists names at most this many places.
const PURGED_PLACES_MAX: usize = 1_024;

/// What a replica knows about the others while some are absent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Horizon {
    /// The records that all replicas have, other than the absent ones.
    pub received: VersionVector,
    /// `None` if no replica is absent.
    pub absence: Option<Absence>,
}

/// Up to the time `until`, no absent replica had a write with a timestamp after `since`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Absence {
    /// The latest timestamp that an absent replica may have received or written.
    pub since: Hlc,
    /// The time up to which that is known.
    pub until: Hlc,
}

impl Horizon {
    /// Whether no replica can still need these expiries, which removed no write before `oldest`.
    pub(super) fn has_passed(&self, expired: &VersionVector, oldest: Hlc) -> bool {
        let is_unknown_to_absent = |Absence { since, until }| {
            since < oldest && expired.ends().all(|end| end.stamp <= until)
        };
        expired.ends().len() == 0
            || self.received.includes(expired) && self.absence.is_none_or(is_unknown_to_absent)
    }
}

/// Whether a place with these runs and no write is empty, and `origin` may purge one of the runs.
pub(super) fn has_purgeable_run(runs: &[CounterRun], origin: Origin) -> bool {
    let is_purgeable =
        |run: &CounterRun| run.first.origin == origin || is_planted(Defect::ForeignRunsPurged);
    !runs.iter().any(CounterRun::counts) && runs.iter().any(is_purgeable)
}

/// The contents of a [`crate::record::Note::Purged`].
pub(crate) struct Purge {
    /// The key does not exist.
    pub(crate) is_whole: bool,
    /// What stays of the changed places, and the expiries to drop.
    pub(crate) rest: DotMap,
}

impl Purge {
    /// The delta of the record.
    pub(super) fn into_delta(self) -> Delta {
        let Purge { is_whole, rest } = self;
        let places = rest.cells.iter().map(|(place, cell)| (place.clone(), cell.statement()));
        let mut delta = Delta { is_whole, places: places.collect(), ..Delta::default() };
        delta.kept.only_adds = !is_whole;
        Delta { purged: rest.expired, ..delta }
    }
}

impl DotMap {
    /// Notes the age of the value that an expiry is about to remove. `has_only` says whether the
    /// stored value has no other places than the given ones.
    pub(crate) fn before_expiry(
        &mut self,
        has_only: impl FnOnce(&mut dyn Iterator<Item = &Place>) -> bool,
    ) {
        let values = || {
            let cells = self.cells.iter().map(|(place, cell)| (place, &**cell));
            cells.filter(|(place, cell)| **place != Place::Deadline && cell.reading().is_some())
        };
        // Any cell of a string describes all of it. In a collection, stable places have no cell.
        let is_string = values().any(|(place, _)| place.kind() == Some(Kind::String));
        let oldest = match is_string || has_only(&mut values().map(|(place, _)| place)) {
            true => values().map(|(_, cell)| oldest_in(cell)).min().unwrap_or(Hlc(u64::MAX)),
            false => Dot::STABLE.stamp,
        };
        let is_first = self.expired.ends().len() == 0;
        self.oldest_expired = if is_first { oldest } else { self.oldest_expired.min(oldest) };
    }

    /// The part of a join that precedes the cells and concerns expiries.
    pub(super) fn prepare_expiries(
        &mut self,
        delta: &Delta,
        own: &VersionVector,
        shown: &impl StoredValue,
    ) {
        if !own.includes(&delta.expired) {
            self.before_expiry(|places| shown.has_only(places));
        }
        // An expiry that the purge has not seen keeps the others, which is only too cautious.
        if delta.purged.ends().len() > 0 && delta.purged.includes(&self.expired) {
            self.expired = VersionVector::default();
        }
    }

    /// Plans what a replica that writes as `origin` may drop, if there is anything.
    pub(crate) fn plan_purge(
        &self,
        exists: bool,
        horizon: &Horizon,
        origin: Origin,
    ) -> Option<Purge> {
        // A restore copies a counter by what the expiry has reset, so its runs wait too.
        if !horizon.has_passed(&self.expired, self.oldest_expired) || self.has_patches() {
            return None;
        }
        let is_purged =
            |cell: &Cell| cell.writes().is_empty() && has_purgeable_run(cell.sums(), origin);
        let rest_of = |(place, cell): (&Place, &Cell)| {
            let stays = |run: &&CounterRun| !has_purgeable_run(&[**run], origin);
            let runs = cell.sums().iter().filter(stays).copied().collect();
            (place.clone(), Box::new(Cell::of_parts(Vec::new(), runs)))
        };
        let cells = self.cells.iter().map(|(place, cell)| (place, &**cell));
        let values = cells.filter(|(place, _)| **place != Place::Deadline);
        if exists || values.clone().any(|(_, cell)| cell.reading().is_some()) {
            if !self.cells.has_tombstones() {
                return None;
            }
            let purged = values.filter(|(_, cell)| is_purged(cell)).take(PURGED_PLACES_MAX);
            let rest = DotMap { cells: purged.map(rest_of).collect(), ..DotMap::default() };
            return (!rest.is_empty()).then_some(Purge { is_whole: false, rest });
        }
        let has_any = self.expired.ends().len() > 0
            || self.cells.contains_key(&Place::Deadline)
            || !self.kept.is_empty()
            || values.clone().any(|(_, cell)| is_purged(cell));
        has_any.then(|| {
            let cells = values.map(rest_of).filter(|(_, cell)| !cell.is_empty()).collect();
            let rest = DotMap { cells, expired: self.expired.clone(), ..DotMap::default() };
            Purge { is_whole: true, rest }
        })
    }
}

/// The timestamp of the oldest write on which the value of a cell builds. That of the original of a
/// restored copy is unknown.
fn oldest_in(cell: &Cell) -> Hlc {
    let writes = cell.writes().iter().map(|it| if it.is_restored { Dot::STABLE } else { it.root });
    let runs = cell.sums().iter().filter(|run| run.counts()).map(|run| run.first);
    writes.chain(runs).map(|dot| dot.stamp).min().unwrap_or(Hlc(u64::MAX))
}
