//! Lets a write that survives a concurrent delete keep the deadline that its writer saw (ADR 63).
//!
//! A delete removes the deadline with everything else that it observed. A write to part of a key
//! therefore carries the key's deadline as a *kept deadline*, which is removed only by a record
//! that has observed it. A value is *timed* once such a write has made or observed it.
//!
//! The latest kept deadline applies if [`Place::Deadline`] is empty and all values are timed. It
//! thus loses to any EXPIRE or PERSIST, and never applies to a key that was recreated without a
//! deadline.
//!
//! Invariants:
//! * While a key has kept deadlines, its own deadline and its untimed values have cells.
//! * A value without a cell is stable, so every writer has observed it and it is timed.
//! * The result becomes the key's stable deadline only once all records that decide it are stable.
//!   Every later writer has then seen the same result.

use trefoil_clock::{Dot, VersionVector};

use super::cell::Cell;
use super::{Clocks, Delta, DotMap, Place, StoredValue, Write};

/// A key with at most this many cells notes the dots of its timed values. A larger one stores the
/// writer's version vector, which has an entry for every origin but needs no scan.
const SCANNED_CELLS_MAX: usize = if cfg!(test) { 2 } else { 8 };

/// The deadline that a key had when the record `dot` wrote part of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeptDeadline {
    /// The record.
    pub dot: Dot,
    /// The deadline, in Unix milliseconds.
    pub deadline_ms: u64,
}

/// The part of a [`Delta`] that concerns kept deadlines.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct KeptDelta {
    /// The sender's kept deadlines. It has removed any others that it observed.
    pub deadlines: Vec<KeptDeadline>,
    /// No client has made this change, and it removes no kept deadline.
    pub only_adds: bool,
    /// The record's writer saw a deadline, so all values that it observed are timed.
    pub is_timed: bool,
    /// In a state transfer: covers the sender's timed values.
    pub timed: VersionVector,
}

impl KeptDelta {
    /// Adds an effect of a record, with the deadline that it keeps.
    pub fn add_write(&mut self, kept: Option<KeptDeadline>) {
        self.deadlines = Vec::from_iter(kept);
        self.is_timed |= kept.is_some();
    }

    fn is_empty(&self) -> bool {
        self.deadlines.is_empty() && !self.is_timed && self.timed.ends().len() == 0
    }
}

/// The kept deadlines of one key.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct KeptDeadlines {
    /// Those of concurrent writes, ascending by dot.
    pub(super) deadlines: Vec<KeptDeadline>,
    /// Covers the dots of the timed values, and of no other value.
    pub(crate) timed: VersionVector,
    /// The place of the last untimed value that was found, which saves a scan on each merge. It is
    /// only a hint, and is not stored.
    untimed: Option<Box<Place>>,
}

impl KeptDeadlines {
    pub(super) fn new(deadlines: Vec<KeptDeadline>, timed: VersionVector) -> KeptDeadlines {
        KeptDeadlines { deadlines, timed, untimed: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// Whether there is nothing to encode.
    pub(super) fn is_unused(&self) -> bool {
        self.is_empty() && self.timed.ends().len() == 0
    }

    /// The full state as a delta.
    pub(super) fn statement(&self) -> KeptDelta {
        let (deadlines, timed) = (self.deadlines.clone(), self.timed.clone());
        KeptDelta { deadlines, timed, ..KeptDelta::default() }
    }

    /// Adds the kept deadlines that a replica with the version vector `own` has not seen.
    pub(super) fn add_new(&mut self, incoming: &KeptDelta, own: &VersionVector) {
        self.deadlines.extend(incoming.deadlines.iter().filter(|it| !own.covers(it.dot)));
        self.deadlines.sort_unstable();
        self.timed.join(&incoming.timed);
    }

    /// Whether a cell has to stay even if it is stable.
    pub(super) fn needs(&self, place: &Place, cell: &Cell) -> bool {
        !self.is_empty() && (*place == Place::Deadline || !self.is_timed(cell))
    }

    fn is_timed(&self, cell: &Cell) -> bool {
        cell.is_stable(&self.timed)
    }

    fn latest(&self) -> Option<u64> {
        self.deadlines.iter().map(|it| it.deadline_ms).max()
    }
}

impl DotMap {
    /// The key's deadline in Unix milliseconds, if the [`Changes`](super::Changes) of a join list
    /// [`Place::Deadline`].
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        match self.reading(&Place::Deadline) {
            Some(own) => decode(own.value?),
            None => self.kept.latest().filter(|_| self.find_untimed().is_none()),
        }
    }

    /// Whether the kept deadlines decide when the key expires.
    pub(super) fn relies_on_kept(&self) -> bool {
        !self.kept.is_empty() && self.reading(&Place::Deadline).is_none()
    }

    fn find_untimed(&self) -> Option<&Place> {
        let last = self.kept.untimed.as_deref().and_then(|place| self.cells.get_key_value(place));
        let mut cells = last.into_iter().chain(self.cells.iter());
        cells.find(|(_, cell)| !self.kept.is_timed(cell)).map(|(place, _)| place)
    }

    /// Completes a local write. `seen` is the deadline that it keeps, and the records that it has
    /// observed.
    pub fn keep_deadline(&mut self, dot: Dot, seen: Option<(u64, &VersionVector)>) {
        let had_kept = !self.kept.is_empty();
        self.kept.deadlines.clear();
        let Some((deadline_ms, observed)) = seen else { return };
        if !had_kept {
            let stable = || Cell::stable(Some(deadline_ms.to_le_bytes().into()));
            self.cells.open(&Place::Deadline, stable);
        }
        self.kept.deadlines.push(KeptDeadline { dot, deadline_ms });
        self.mark_timed(observed);
    }

    fn mark_timed(&mut self, observed: &VersionVector) {
        if self.cells.len() > SCANNED_CELLS_MAX {
            return self.kept.timed.join(observed);
        }
        for cell in self.cells.values() {
            let dots = cell.writes().iter().map(|write| write.dot).chain(cell.increments());
            dots.filter(|dot| observed.covers(*dot)).for_each(|dot| self.kept.timed.advance(dot));
        }
    }

    /// Gives a stable deadline a cell, so that it outlives the value through a partial delta.
    pub(super) fn pin_stable_deadline(&mut self, delta: &Delta, shown: &impl StoredValue) {
        let is_untouched = !delta.is_whole && !delta.places.contains_key(&Place::Deadline);
        if is_untouched && self.kept.is_empty() && shown.get(&Place::Deadline).is_some() {
            self.cell(&Place::Deadline, shown);
        }
    }

    /// Joins the kept deadlines, after the cells. Returns whether they change the stored deadline.
    pub(super) fn join_kept(
        &mut self,
        delta: &Delta,
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) -> bool {
        let incoming = &delta.kept;
        if self.kept.is_empty() && incoming.is_empty() {
            return false;
        }
        // Such a write leaves an unstable kept deadline, which delays compaction by itself.
        let only_continues =
            self.relies_on_kept() && !delta.is_whole && !incoming.deadlines.is_empty();
        self.pin_stable_deadline(delta, shown);
        self.kept.deadlines.retain(|own| {
            incoming.only_adds || incoming.deadlines.contains(own) || !clocks.theirs.covers(own.dot)
        });
        self.kept.add_new(incoming, clocks.own);
        if incoming.is_timed {
            self.mark_timed(clocks.theirs);
        }
        if self.reading(&Place::Deadline).is_some() {
            return false;
        }
        let stored = shown.get(&Place::Deadline).and_then(|it| decode(&it));
        if self.kept.is_empty() {
            return stored.is_some();
        }
        if !only_continues {
            self.keep_until_joined(clocks);
        } else if stored == self.kept.latest() {
            return false;
        }
        self.kept.untimed = self.find_untimed().cloned().map(Box::new);
        stored != self.kept.latest().filter(|_| self.kept.untimed.is_none())
    }

    /// If one side of a state transfer has compacted its kept deadlines into a stable deadline,
    /// gives that to the other side. `own` and `theirs` are the two stable frontiers.
    pub(super) fn align_kept(
        &mut self,
        delta: &mut Delta,
        (own, theirs): (&VersionVector, &VersionVector),
        shown: &impl StoredValue,
    ) {
        let stable = |writes: &[Write]| {
            writes.iter().find(|write| write.dot == Dot::STABLE).map(|write| write.value.clone())
        };
        let sent = delta.places.get(&Place::Deadline).and_then(|cell| cell.writes.as_deref());
        let sent = sent.unwrap_or_default();
        if self.relies_on_kept() {
            let is_compacted = self.kept.deadlines.iter().any(|it| theirs.covers(it.dot));
            if let Some(value) = stable(sent).filter(|_| is_compacted) {
                self.cells.insert(Place::Deadline, Box::new(Cell::stable(Some(value))));
            }
        } else if sent.is_empty() && delta.kept.deadlines.iter().any(|it| own.covers(it.dot)) {
            let value = match self.cells.get(&Place::Deadline) {
                Some(cell) => stable(cell.writes()),
                None => shown.get(&Place::Deadline),
            };
            if value.is_some() {
                delta.places.insert(Place::Deadline, Cell::stable(value).statement());
            }
        }
    }

    /// Drops the kept deadlines once they and the key's own deadline are stable.
    pub(super) fn compact_kept(&mut self, stable: &VersionVector) {
        if self.kept.deadlines.iter().all(|it| stable.covers(it.dot))
            && self.cells.get(&Place::Deadline).is_none_or(|cell| cell.is_stable(stable))
        {
            self.kept.deadlines = Vec::new();
            self.kept.untimed = None;
        }
        if self.kept.is_empty() && stable.includes(&self.kept.timed) {
            self.kept = KeptDeadlines::default();
        }
    }

    /// Whether `delta` removes the deadline of a counter, and spares an increment that was made
    /// before the deadline reached its writer.
    pub(crate) fn would_strand_increment(&self, delta: &Delta, theirs: &VersionVector) -> bool {
        let is_stranded = |dot| !theirs.covers(dot) && !self.kept.timed.covers(dot);
        let removes_deadline = delta.is_whole
            && !delta.places.contains_key(&Place::Deadline)
            && self.cells.get(&Place::Deadline).is_none_or(|cell| cell.is_stable(theirs));
        removes_deadline
            && self.cells.get(&Place::string()).is_some_and(|counter| {
                counter.increments().any(is_stranded)
                    && !counter.writes().iter().any(|write| is_stranded(write.dot))
            })
    }
}

/// Decodes the value of [`Place::Deadline`]. An empty one is a PERSIST.
fn decode(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_le_bytes)
}
