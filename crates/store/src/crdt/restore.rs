//! Saves a renewed key from a concurrent expiry.
//!
//! An expiry removes the writes that its origin had observed, like any delete, and every replica
//! frees them. A replica that holds a later deadline first replaces those writes with *restored
//! copies*. They are new writes, so they survive the expiry and reach the replicas that had already
//! dropped the value. Only the ordinary join is involved, so replicas converge whatever they
//! decide.
//!
//! A copy holds exactly what the expiry removes: a counter keeps its other increments as runs.
//! Only the latest of several concurrent copies counts, so that one must include every increment
//! that any of them has reset. Two rules ensure this. A replica that has already lost part of a
//! counter [makes no copy](DotMap::awaits_restore) of it. The author of a copy
//! [replaces it](DotMap::plan_recount) on meeting a concurrent one that resets other increments.
//!
//! A copy must not undo what a client did concurrently. It loses to every ordinary write, and its
//! author withdraws it on learning that a client had removed the original.

use trefoil_clock::{Dot, Hlc, Origin, VersionVector};

use super::cell::Cell;
use super::effects::{PlaceValue, field_of_bytes};
use super::{
    CellDelta, CellValue, Class, Clocks, CounterRun, Delta, DotMap, Place, StoredValue, Write,
};
use crate::Kind;

/// A larger value is restored by several records.
const RESTORE_BYTES_MAX: usize = 32 << 20;

/// The contents of a [`crate::record::Note::Restored`] whose dot is not assigned yet.
#[derive(Default, Debug)]
pub(crate) struct Restore {
    /// For each changed place, what stays in its cell and the value of the copy to add.
    places: Vec<(Place, Cell, PlaceValue)>,
    /// The deadline that the record [keeps](super::KeptDeadline), in Unix milliseconds.
    pub(crate) deadline_ms: Option<u64>,
}

/// The parts of a renewed key that are not restored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expired {
    /// Hash fields whose own deadline is at most this.
    passed_ms: u64,
    /// Writes up to this timestamp, at which the key expired here too. The renewal applies to a
    /// newer value, such as the next window of a rate limiter.
    written_by: Option<Hlc>,
    /// Counters, if this replica [awaits a restore](DotMap::awaits_restore).
    skips_counters: bool,
}

impl Restore {
    /// A plan that copies no value, and only keeps the key's deadline.
    pub(crate) fn of_deadline(deadline_ms: u64) -> Restore {
        Restore { places: Vec::new(), deadline_ms: Some(deadline_ms) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty() && self.deadline_ms.is_none()
    }

    /// Whether it only removes copies.
    pub(crate) fn is_withdrawal(&self) -> bool {
        self.places.iter().all(|(.., copy)| copy.is_none())
    }

    /// Encodes the new cells for the record `dot`.
    pub(crate) fn encode(self, dot: Dot) -> Vec<u8> {
        let cells = self.places.into_iter().map(|(place, rest, copy)| {
            let copy = copy.map(|value| Write { is_restored: true, ..Write::new(dot, value) });
            let writes = copy.into_iter().chain(rest.writes().iter().cloned()).collect();
            (place, Box::new(Cell::of_parts(writes, rest.sums().to_vec())))
        });
        DotMap { cells: cells.collect(), ..DotMap::default() }.to_bytes()
    }
}

impl DotMap {
    /// Remembers the expiries in a delta that was just joined, unless the value outlived them.
    pub(super) fn note_expiries(
        &mut self,
        delta: &Delta,
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) {
        if clocks.own.includes(&delta.expired) {
            return;
        }
        let was_here = |dot| clocks.own.covers(dot) || !clocks.theirs.covers(dot);
        let expired_ms = delta.expired.ends().map(|end| end.stamp.millis()).max().unwrap_or(0);
        let renews =
            |it: &Write| was_here(it.dot) && (it.is_restored || deadline_ms(it) > expired_ms);
        let is_renewed =
            self.cells.get(&Place::Deadline).is_some_and(|it| it.writes().iter().any(renews));
        let survivors = self.cells.iter().filter(|(place, cell)| {
            let has_write = cell.writes().iter().any(|it| was_here(it.dot));
            // Without a renewal, nothing has saved the part of a counter that the expiry removed.
            let is_whole_counter = is_renewed && cell.increments().any(was_here);
            place.class().is_some() && (has_write || is_whole_counter)
        });
        if shown.kind().is_none() || !shown.has_only(&mut survivors.map(|(place, _)| place)) {
            self.expired.join(&delta.expired);
        }
    }

    /// If `delta` carries a new expiry that the key's deadline here outlasts, returns which parts
    /// of the key are expired all the same. Timestamps run `stamp_lead_ms` ahead of the time.
    pub(crate) fn outlasts(
        &self,
        delta: &Delta,
        clocks: Clocks<'_>,
        origin: Origin,
        now_ms: u64,
        stamp_lead_ms: u64,
    ) -> Option<Expired> {
        let new = delta.expired.ends().filter(|end| !clocks.own.covers(*end));
        let expired_ms = new.map(|end| end.stamp.millis()).max()?.saturating_sub(stamp_lead_ms);
        let passed_ms = expired_ms.max(now_ms);
        let deadline = self.renewals(origin).last()?;
        let concurrent = self.expired.ends().filter(|end| !clocks.theirs.covers(*end));
        let written_by = concurrent.map(|end| end.stamp).max();
        let skips_counters = self.awaits_restore(origin);
        (deadline_ms(deadline) > passed_ms).then_some(Expired {
            passed_ms,
            written_by,
            skips_counters,
        })
    }

    /// The deadlines for which a replica that writes as `origin` may restore. A write that creates
    /// the key where it has expired removes the originals, and then the replica's own copy stands
    /// for them. That is safe because it would have withdrawn the copy after a client's delete.
    fn renewals(&self, origin: Origin) -> &[Write] {
        let Some(cell) = self.cells.get(&Place::Deadline) else { return &[] };
        if !cell.originals().is_empty() {
            return cell.originals();
        }
        cell.writes().iter().find(|it| it.dot.origin == origin).map_or(&[], std::slice::from_ref)
    }

    /// Whether this replica, which writes as `origin`, applied an expiry before an earlier renewal
    /// reached it. Its copy of a counter would lack what that expiry removed. Making none is safe,
    /// because the renewal's author receives every expiry too, and restores the whole counter.
    fn awaits_restore(&self, origin: Origin) -> bool {
        let renewals = self.renewals(origin);
        let expired_at = self.expired.ends().map(|end| end.stamp).max();
        renewals.iter().all(|it| it.dot.origin != origin && Some(it.dot.stamp) < expired_at)
    }

    /// Plans the copies of everything that a merge would remove from a key that
    /// [outlasts](DotMap::outlasts) it. `after` is the result of that merge, `value` lists the
    /// places of the stored value, and `fold` encodes a value plus increments as one value.
    pub(crate) fn plan_restore(
        &self,
        after: &DotMap,
        value: Vec<(Place, PlaceValue)>,
        expired: Expired,
        origin: Origin,
        fold: impl Fn(&Place, CellValue<'_>) -> PlaceValue,
    ) -> Restore {
        let class = value.iter().find_map(|(place, _)| place.class());
        let Some(deadline) =
            self.surviving_deadline(after, origin).filter(|_| !self.is_retyped(after, class))
        else {
            return Restore::default();
        };
        let (mut plan, mut bytes) = (Restore::default(), 0);
        // Increments apply after patches, so the copy of a counter includes its patches instead.
        let is_patched_counter = self.has_patches() && self.has_string_increments();
        for (place, state) in self.whole(value).places {
            let before = Cell::of_parts(state.writes.unwrap_or_default(), state.sums);
            if expired.skips_counters && !before.sums().is_empty() {
                continue;
            }
            let after = after.cells.get(&place).map(|cell| &**cell);
            let Some((rest, lost)) = split(&place, &before, after) else { continue };
            let is_old = expired.written_by.is_some_and(|by| newest_removed(&before, &rest) <= by);
            if place == Place::Deadline || is_old || has_expired(&place, lost, expired.passed_ms) {
                continue;
            }
            let patched =
                (is_patched_counter && place == Place::string()).then(|| self.patched(lost.value));
            let lost = CellValue { value: patched.as_deref().or(lost.value), ..lost };
            // A type that lost a conflict is not worth saving.
            let is_saved = place.class() == class && !(is_patched_counter && place.is_patch());
            let copy = is_saved.then(|| fold(&place, lost)).flatten();
            bytes += place.name().len() + copy.as_deref().map_or(0, <[u8]>::len) + 32;
            plan.places.push((place, rest, copy));
            if bytes > RESTORE_BYTES_MAX {
                break;
            }
        }
        // Without a copy of the deadline, a concurrent DEL would leave the value without any.
        plan.places.extend((!plan.is_empty()).then_some(deadline));
        plan
    }

    /// Plans new copies of the counters that this replica, which writes as `origin`, and the writer
    /// of `delta` have restored concurrently with different increments. A new copy includes the
    /// increments of both, and must get a later timestamp than either.
    ///
    /// The other replica may do the same. Both copies then reset the same increments, which ends
    /// the exchange.
    pub(crate) fn plan_recount(
        &self,
        delta: &Delta,
        clocks: Clocks<'_>,
        origin: Origin,
        fold: impl Fn(&Place, CellValue<'_>) -> PlaceValue,
    ) -> Restore {
        let mut plan = Restore::default();
        let Some(deadline) = self.surviving_deadline(self, origin) else { return plan };
        if self.awaits_restore(origin) {
            return plan;
        }
        let is_own = |it: &Write| it.dot.origin == origin && !clocks.theirs.covers(it.dot);
        for (place, incoming) in &delta.places {
            let Some(before) = self.cells.get(place) else { continue };
            let has_copy = incoming.writes.iter().flatten().any(|it| it.is_restored);
            if !has_copy || !before.originals().is_empty() || !before.writes().iter().any(is_own) {
                continue;
            }
            if !resets_differ(before.sums(), &incoming.sums, clocks.theirs) {
                continue;
            }
            let mut after = Cell::clone(before);
            after.join(&CellDelta { writes: None, sums: incoming.sums.clone() }, clocks);
            let Some(old) = before.reading() else { continue };
            let rest = Cell::of_parts(Vec::new(), before.sums().to_vec());
            let unchanged = (rest, CellValue { added: None, ..old });
            let (rest, lost) = split(place, before, Some(&after)).unwrap_or(unchanged);
            plan.places.push((place.clone(), rest, fold(place, lost)));
        }
        if !plan.is_empty() {
            plan.places.push(deadline);
        }
        plan
    }

    /// The deadline's part of a restore, if a merge leaves one of the local deadlines in `after`.
    fn surviving_deadline(
        &self,
        after: &DotMap,
        origin: Origin,
    ) -> Option<(Place, Cell, PlaceValue)> {
        let own = self.renewals(origin);
        let kept = after.renewals(origin);
        own.iter().find(|write| write.dot != Dot::STABLE && kept.contains(write))?;
        let copy = own.last().map(|write| write.value.clone());
        let originals = own.iter().filter(|write| !write.is_restored).cloned().collect();
        Some((Place::Deadline, Cell::of_parts(originals, Vec::new()), copy))
    }

    /// Whether a merge that results in `after` writes a value of another type than `class`.
    fn is_retyped(&self, after: &DotMap, class: Option<Class>) -> bool {
        after.cells.iter().any(|(place, cell)| {
            place.class().is_some_and(|other| Some(other) != class)
                && cell.reading().is_some()
                && self.cells.get(place).is_none_or(|own| own.newest() < cell.newest())
        })
    }

    /// Plans the withdrawal of the copies whose originals `delta` removes, although its writer had
    /// not seen the copies. `replaces` means that a client deleted or overwrote the whole key.
    pub(crate) fn plan_withdrawal(
        &self,
        delta: &Delta,
        replaces: bool,
        theirs: &VersionVector,
    ) -> Restore {
        let is_unseen = |write: &Write| !theirs.covers(write.dot);
        let overwrites_string = delta.overwrites_string();
        let withdrawal = |place: &Place| {
            let cell = self.cells.get(place)?;
            let writes = delta.places.get(place).and_then(|it| it.writes.as_deref());
            let is_removed = match writes {
                Some([_, ..]) => false,
                _ if delta.is_whole => replaces,
                listed => listed.is_some() || overwrites_string && place.is_patch(),
            };
            let has_copy = cell.writes().iter().any(|it| it.is_restored && is_unseen(it));
            let rest = || Cell::of_parts(cell.originals().to_vec(), cell.sums().to_vec());
            (is_removed && has_copy).then(|| (place.clone(), rest(), None))
        };
        let places = match delta.is_whole || overwrites_string {
            true => self.cells.keys().filter_map(withdrawal).collect(),
            false => delta.places.keys().filter_map(withdrawal).collect(),
        };
        Restore { places, deadline_ms: None }
    }
}

/// Splits a cell into what a merge leaves of it, without earlier copies, and the part of its
/// visible value that needs a copy. `None` if the merge removes nothing visible, or overwrites the
/// value.
fn split<'c>(
    place: &Place,
    before: &'c Cell,
    after: Option<&Cell>,
) -> Option<(Cell, CellValue<'c>)> {
    let (writes, runs) = after.map_or((&[][..], &[][..]), |cell| (cell.writes(), cell.sums()));
    let kept_run = |own: &CounterRun| {
        let mut kept = *own;
        match runs.iter().find(|run| run.first == own.first && run.reset_to <= own.last) {
            Some(run) => {
                kept.reset_to = run.reset_to;
                kept.seen = run.seen;
            }
            None => kept.overwrite(),
        }
        kept
    };
    let kept_writes = before.writes().iter().filter(|own| writes.contains(own)).cloned();
    let kept = Cell::of_parts(kept_writes.collect(), before.sums().iter().map(kept_run).collect());
    let (old, new) = (before.reading_at(place)?, kept.reading_at(place));
    let is_overwritten = writes.iter().any(|it| !it.is_restored || !before.writes().contains(it));
    if Some(old) == new || (is_overwritten && !place.merges_by_maximum()) {
        return None;
    }
    let still_added = new.and_then(|it| it.added);
    let added = old.added.filter(|_| old.added != still_added);
    let added = added.map(|sum| sum.minus(still_added.unwrap_or_default()));
    let rest = Cell::of_parts(kept.originals().to_vec(), kept.sums().to_vec());
    Some((rest, CellValue { added, ..old }))
}

/// Whether a sender that has observed `theirs` and lists the runs `incoming` has reset other
/// increments than `own` has. A run that it has observed and does not list was compacted there.
fn resets_differ(own: &[CounterRun], incoming: &[CounterRun], theirs: &VersionVector) -> bool {
    own.iter().any(|run| match incoming.iter().find(|it| it.first == run.first) {
        Some(listed) => listed.reset_to != run.reset_to,
        None => !theirs.covers(run.first) && run.reset_to > Hlc(0),
    })
}

/// Decodes a write of [`Place::Deadline`] to Unix milliseconds. An empty value is a PERSIST.
fn deadline_ms(write: &Write) -> u64 {
    (*write.value).try_into().map_or(u64::MAX, u64::from_le_bytes)
}

/// The timestamp of the latest write or increment that counts in `before` and not in `rest`.
fn newest_removed(before: &Cell, rest: &Cell) -> Hlc {
    let writes = before.originals().iter().filter(|write| !rest.writes().contains(write));
    let runs = before.sums().iter().zip(rest.sums()).filter(|(old, new)| old != new);
    let stamps = writes.map(|write| write.dot.stamp).chain(runs.map(|(_, new)| new.reset_to));
    stamps.max().unwrap_or_default()
}

/// Whether the place is a hash field whose own deadline has passed.
fn has_expired(place: &Place, reading: CellValue<'_>, passed_ms: u64) -> bool {
    let field = reading.value.filter(|_| place.kind() == Some(Kind::Hash));
    let deadline = field.and_then(|field| field_of_bytes(field).1).or(reading.deadline_ms);
    deadline.is_some_and(|deadline| deadline <= passed_ms)
}
