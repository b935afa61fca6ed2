//! The CRDT of one place: a multi-value register combined with an observed-reset counter.
//!
//! The register keeps concurrent values until a write observes them all (Shapiro, Preguiça, Baquero
//! and Zawirski, "A comprehensive study of Convergent and Commutative Replicated Data Types",
//! 2011). A write resets only the increments that it observed (Weidner and Almeida, "An Oblivious
//! Observed-Reset Embeddable Replicated Counter", 2022). The increments are kept as [`runs`].

use trefoil_clock::{Dot, VersionVector};

use super::terms::{is_fenced, newest_term};
use super::{Amount, CounterRun, Place, Total, runs};
use crate::size_class::size_class;
use crate::{Kind, item};

/// A register value that no causally later write has replaced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The record that wrote it.
    pub dot: Dot,
    /// The encoded value.
    pub value: Box<[u8]>,
    /// It is a copy that saves a renewed key from a concurrent expiry, the empty deadline of a
    /// new value with a term, or the base that a patch brings along. It loses to any write that is
    /// not fenced, and is never a sibling.
    pub is_restored: bool,
    /// The term of the primary that wrote this value or one that it replaces. The write loses to a
    /// concurrent one of a later term, whatever their timestamps are.
    pub term: Option<Dot>,
    /// An ordered command has written it; see [`super::Order`].
    pub is_ordered: bool,
    /// The root of its series, which is `dot` unless it is derived.
    pub root: Dot,
}

impl Write {
    /// A client's write.
    #[must_use]
    pub fn new(dot: Dot, value: Box<[u8]>) -> Write {
        Write { dot, value, is_restored: false, term: None, is_ordered: false, root: dot }
    }

    /// Returns whether the two values differ in more than memcached attributes or bookkeeping.
    pub(crate) fn conflicts_with(&self, other: &Write, place: &Place) -> bool {
        match place {
            Place::In(Kind::String, _) => {
                item::unwrap(&self.value).0 != item::unwrap(&other.value).0
            }
            Place::In(Kind::Other(of), name) => of.conflicts(name, &self.value, &other.value),
            _ => self.value != other.value,
        }
    }
}

/// The sender's state of one place, interpreted relative to its version vector.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct CellDelta {
    /// The sender's values; it has removed any others that it observed. `None` for an increment.
    pub writes: Option<Vec<Write>>,
    /// Counter runs. If `writes` is set, the sender has removed any others that it observed.
    pub sums: Vec<CounterRun>,
}

impl CellDelta {
    /// The delta that removes a place.
    #[must_use]
    pub fn nothing() -> CellDelta {
        CellDelta { writes: Some(Vec::new()), sums: Vec::new() }
    }

    /// Adds a counter run, replacing any other copy of it.
    #[must_use]
    pub fn with(mut self, sum: CounterRun) -> CellDelta {
        self.sums.retain(|other| other.first != sum.first);
        self.sums.push(sum);
        self
    }
}

/// The causal contexts of both sides of a join.
#[derive(Clone, Copy, Debug)]
pub struct Clocks<'c> {
    /// The receiver's version vector, excluding the delta.
    pub own: &'c VersionVector,
    /// The sender's version vector, including the delta.
    pub theirs: &'c VersionVector,
}

/// The concurrent values and the counter runs of one place.
#[derive(Clone, Debug)]
pub(super) enum Cell {
    /// One value and no counter, as almost every element of a collection has. It needs no vectors.
    Single(Write),
    General(Parts),
}

/// The general form of a [`Cell`].
#[derive(Clone, Default, Debug)]
pub(super) struct Parts {
    /// In the order of [`Parts::sort`].
    writes: Vec<Write>,
    /// Ascending by the first addition.
    sums: Vec<CounterRun>,
}

impl Parts {
    /// Orders the concurrent writes so that the visible one is last.
    fn sort(&mut self) {
        if self.writes.len() > 1 {
            let newest = newest_term(&self.writes);
            self.writes.sort_by_key(|it| {
                (!it.is_restored, !is_fenced(it.term, newest), it.takes_precedence(), it.dot)
            });
        }
    }
}

impl Default for Cell {
    fn default() -> Cell {
        Cell::General(Parts::default())
    }
}

impl PartialEq for Cell {
    fn eq(&self, other: &Cell) -> bool {
        self.writes() == other.writes() && self.sums() == other.sums()
    }
}

impl Eq for Cell {}

/// The visible value of a cell: the last writer's value plus the live increments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CellValue<'c> {
    /// The value of the latest write, or `None` if there are only increments.
    pub value: Option<&'c [u8]>,
    /// The sum of the live increments. If there are none, the value need not be a number.
    pub added: Option<Total>,
    /// The deadline of a hash field that has only increments, if all their writers saw one.
    pub deadline_ms: Option<u64>,
}

impl Cell {
    /// The cell of a place whose value is causally stable.
    pub(super) fn stable(value: Option<Box<[u8]>>) -> Cell {
        value.map(|value| Cell::Single(Write::new(Dot::STABLE, value))).unwrap_or_default()
    }

    /// Rebuilds a cell from [`Cell::writes`] and [`Cell::sums`].
    pub(super) fn of_parts(writes: Vec<Write>, sums: Vec<CounterRun>) -> Cell {
        let mut parts = Parts { writes, sums };
        parts.sort();
        Cell::General(parts)
    }

    fn into_parts(self) -> Parts {
        match self {
            Cell::Single(write) => Parts { writes: vec![write], sums: Vec::new() },
            Cell::General(parts) => parts,
        }
    }

    /// Converts the cell to its general form, until [`Cell::shrink_to_fit`].
    fn parts(&mut self) -> &mut Parts {
        *self = Cell::General(std::mem::take(self).into_parts());
        let Cell::General(parts) = self else { unreachable!("it was just converted") };
        parts
    }

    /// The bytes that a boxed cell allocates after [`Cell::shrink_to_fit`].
    pub(super) fn memory(&self) -> usize {
        let values: usize = self.writes().iter().map(|write| size_class(write.value.len())).sum();
        let vectors = match self {
            Cell::Single(_) => 0,
            Cell::General(_) => {
                size_class(size_of_val(self.writes())) + size_class(size_of_val(self.sums()))
            }
        };
        size_class(size_of::<Cell>()) + vectors + values
    }

    /// The concurrent values. The last one is visible.
    pub(super) fn writes(&self) -> &[Write] {
        match self {
            Cell::Single(write) => std::slice::from_ref(write),
            Cell::General(parts) => &parts.writes,
        }
    }

    /// The concurrent values without restored copies. The last one is visible.
    pub(super) fn originals(&self) -> &[Write] {
        &self.writes()[self.writes().partition_point(|write| write.is_restored)..]
    }

    /// The cell's full state as a delta.
    pub(super) fn statement(&self) -> CellDelta {
        CellDelta { writes: Some(self.writes().to_vec()), sums: self.sums().to_vec() }
    }

    /// Makes each side treat as stable what the other has compacted, given their stable frontiers.
    pub(super) fn align(
        &mut self,
        incoming: &mut CellDelta,
        own: &VersionVector,
        theirs: &VersionVector,
    ) {
        let mut remote = Cell::of_parts(
            incoming.writes.take().unwrap_or_default(),
            std::mem::take(&mut incoming.sums),
        );
        self.adopt_stable(&remote, theirs);
        remote.adopt_stable(self, own);
        let Parts { writes, sums } = remote.into_parts();
        *incoming = CellDelta { writes: Some(writes), sums };
    }

    /// Replaces the writes and runs that `other` has compacted with its stable value, which
    /// includes them. This is safe because nothing concurrent with them can still arrive.
    fn adopt_stable(&mut self, other: &Cell, forgotten: &VersionVector) {
        let Some(stable) = other.writes().iter().find(|write| write.dot == Dot::STABLE) else {
            return;
        };
        let (parts, mut counts) = (self.parts(), false);
        parts.writes.retain(|own| {
            let is_forgotten = own.dot != Dot::STABLE
                && forgotten.covers(own.dot)
                && other.writes().iter().all(|write| write.dot != own.dot);
            counts |= is_forgotten;
            !is_forgotten
        });
        parts.sums.retain(|own| {
            let is_forgotten = forgotten.covers(own.last_dot())
                && other.sums().iter().all(|sum| sum.first != own.first);
            counts |= is_forgotten && own.counts();
            !is_forgotten
        });
        if counts {
            parts.writes.retain(|own| own.dot != Dot::STABLE);
            parts.writes.push(stable.clone());
            parts.sort();
        }
    }

    /// Whether concurrent writes left different values. They stay until a client overwrites them.
    pub(super) fn has_siblings(&self, place: &Place) -> bool {
        let differ =
            || self.originals().windows(2).any(|pair| pair[0].conflicts_with(&pair[1], place));
        place.kind().is_some() && !place.is_patch() && differ() && !place.merges_by_maximum()
    }

    /// Takes the smallest form. A vector that grew from empty has room for four elements.
    pub(super) fn shrink_to_fit(&mut self) {
        let Cell::General(Parts { writes, sums }) = self else { return };
        if writes.len() == 1 && sums.is_empty() {
            *self = Cell::Single(writes.swap_remove(0));
        } else {
            writes.shrink_to_fit();
            sums.shrink_to_fit();
        }
    }

    /// Whether it has no values and no counter runs, not even reset ones.
    pub(super) fn is_empty(&self) -> bool {
        self.writes().is_empty() && self.sums().is_empty()
    }

    /// Whether it has counter runs that were reset, and nothing else.
    pub(super) fn is_tombstone(&self) -> bool {
        !self.is_empty() && self.writes().is_empty() && self.increments().next().is_none()
    }

    /// The causal join: drops what the sender observed and removed, and adds what is new here.
    /// Returns whether the counter runs now give the place another deadline, which must not be
    /// compacted until every writer has seen it.
    pub(super) fn join(&mut self, incoming: &CellDelta, clocks: Clocks<'_>) -> bool {
        let deadline_before = self.deadline_of_runs();
        let parts = self.parts();
        if let Some(writes) = &incoming.writes {
            let Clocks { own, theirs } = clocks;
            let is_new = |write: &&Write| {
                !own.covers(write.dot)
                    && !write.is_overruled((&parts.writes, &parts.sums), theirs, own)
            };
            let new = Vec::from_iter(writes.iter().filter(is_new).cloned());
            let is_listed = |dot| writes.iter().any(|write| write.dot == dot);
            let is_removed = |write: &Write| {
                theirs.covers(write.dot)
                    || write.is_overruled((writes, &incoming.sums), own, theirs)
            };
            parts.writes.retain(|write| is_listed(write.dot) || !is_removed(write));
            parts.writes.extend(new);
            parts.sort();
            let is_listed = |first| incoming.sums.iter().any(|sum| sum.first == first);
            parts.sums.retain(|own| is_listed(own.first) || !clocks.theirs.covers(own.first));
        }
        for run in &incoming.sums {
            runs::join(&mut parts.sums, run, |dot| clocks.own.covers(dot));
        }
        self.deadline_of_runs().is_some_and(|after| Some(after) != deadline_before)
    }

    /// If the place has only increments and one of them kept a deadline, the latest of their
    /// deadlines. A run without one counts as `u64::MAX`.
    fn deadline_of_runs(&self) -> Option<u64> {
        self.writes().is_empty().then(|| runs::deadline(self.sums())).flatten()
    }

    /// The visible value, or `None` if the place was removed.
    pub(super) fn reading(&self) -> Option<CellValue<'_>> {
        let newest = newest_term(self.writes());
        let value =
            self.writes().iter().rfind(|it| !is_fenced(it.term, newest)).map(|it| &*it.value);
        let added = runs::added(self.sums());
        let deadline_ms = self.deadline_of_runs().filter(|ms| *ms < u64::MAX);
        (value.is_some() || added.is_some()).then_some(CellValue { value, added, deadline_ms })
    }

    /// [`Cell::reading`] by the merge rule of `place`.
    pub(super) fn reading_at(&self, place: &Place) -> Option<CellValue<'_>> {
        if !place.merges_by_maximum() {
            return self.reading();
        }
        let highest = self.writes().iter().map(|write| &*write.value).max()?;
        Some(CellValue { value: Some(highest), added: None, deadline_ms: None })
    }

    /// The latest dot that contributes to the visible value. A restored copy counts as oldest.
    pub(super) fn newest(&self) -> Option<Dot> {
        let write =
            self.writes().last().map(|it| if it.is_restored { Dot::STABLE } else { it.dot });
        write.into_iter().chain(self.increments()).max()
    }

    /// Like [`Cell::newest`], for a type conflict, which plain writes win over ordered ones.
    pub(super) fn rank(&self) -> Option<(bool, Dot)> {
        let write = self.writes().last().map(|write| match write.is_restored {
            true => (false, Dot::STABLE),
            false => (write.takes_precedence(), write.dot),
        });
        write.into_iter().chain(self.increments().map(|dot| (true, dot))).max()
    }

    /// The last dot of each counter run that still counts.
    pub(super) fn increments(&self) -> impl Iterator<Item = Dot> {
        self.sums().iter().filter(|sum| sum.counts()).map(CounterRun::last_dot)
    }

    /// Whether the writes, and the increments that still count, are causally stable.
    pub(super) fn is_stable(&self, stable: &VersionVector) -> bool {
        let mut dots = self.writes().iter().map(|write| write.dot).chain(self.increments());
        dots.all(|dot| stable.covers(dot))
    }

    /// Drops stable counter runs that were fully reset. Returns whether the rest is stable.
    pub(super) fn compact(&mut self, stable: &VersionVector) -> bool {
        let are_runs_stable = match self {
            Cell::Single(_) => true,
            Cell::General(parts) => runs::compact(&mut parts.sums, |dot| stable.covers(dot)),
        };
        are_runs_stable && self.writes().iter().all(|write| stable.covers(write.dot))
    }

    /// Applies a local overwrite, or a removal if `by` is `None`.
    pub(super) fn replace(&mut self, by: Option<Write>) {
        match self {
            Cell::General(parts) if !parts.sums.is_empty() => {
                parts.writes = by.into_iter().collect();
                runs::reset(&mut parts.sums);
            }
            _ => *self = by.map(Cell::Single).unwrap_or_default(),
        }
    }

    /// Applies a local increment; see [`runs::add`].
    pub(super) fn add(
        &mut self,
        dot: Dot,
        held: &VersionVector,
        by: Amount,
        deadline_ms: Option<u64>,
    ) -> CounterRun {
        runs::add(&mut self.parts().sums, dot, |last| held.covers(last), by, deadline_ms)
    }

    /// False if the record `dot` has already written the place, reset its own increments, or filled
    /// the run that it started. A later increment would need another dot.
    pub(super) fn can_add(&self, dot: Dot, by: Amount) -> bool {
        self.writes().iter().all(|write| write.dot != dot) && runs::can_add(self.sums(), dot, by)
    }

    /// The counter runs, including reset ones that are not yet stable.
    pub(super) fn sums(&self) -> &[CounterRun] {
        match self {
            Cell::Single(_) => &[],
            Cell::General(parts) => &parts.sums,
        }
    }
}
