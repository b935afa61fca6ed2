//! Delta-state CRDTs, which make multi-leader and leaderless replicas converge.
//!
//! A key is an observed-remove map from [places](Place), such as hash fields, to cells. A *dot*
//! (origin and timestamp) identifies each write. A record carries a [`Delta`] per key and its
//! writer's version vector. Merging drops the writes that the sender had observed and no longer
//! has, keeps concurrent ones and adds new ones, so deletes need no tombstones. This is the causal
//! join of Almeida, Shoker and Baquero, "Delta State Replicated Data Types" (2018).
//!
//! A write is *causally stable* once nothing concurrent with it can arrive. Stable data is stored
//! as a plain value, and a [`DotMap`] tracks only the rest. A join returns [`Changes`], which
//! `txn::merged` applies to the stored value.
//!
//! Invariants, which `tests` checks against a specification without version vectors:
//! * Replicas that merged the same records have the same value, with or without compaction.
//! * Records are delivered in causal order.
//! * A place with an unstable write has a cell. During a type conflict, every place has one.
//! * If partial deltas empty a key or change its type, its metadata stays until that is stable.

mod arena_map;
mod cell;
mod cells;
mod claims;
mod codec;
mod conflicts;
mod context;
mod deferred;
mod dot_store;
pub(crate) mod effects;
mod expiry_limits;
mod folding;
pub(crate) mod handler;
mod kept_deadline;
mod large_writes;
pub(crate) mod names;
mod observed;
mod order;
mod own_writes;
pub(crate) mod patch;
mod place;
mod progress;
mod provisional;
pub(crate) mod restore;
mod resume_points;
pub(crate) mod runs;
pub(crate) mod sketch;
mod state;
pub(crate) mod string_edit;
pub(crate) mod string_history;
mod stripe_meta;
mod terms;
#[cfg(test)]
mod tests;
mod tombstones;
mod usage;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use trefoil_clock::{Dot, Hlc, VersionVector};

use crate::Kind;
pub use crate::amount::{Amount, Total};
pub use crate::ownership::ShardOwnership;
pub use crate::position;
use crate::record::DecodeError;
use crate::types::ElementEdit;
use cell::Cell;
pub use cell::{CellDelta, CellValue, Clocks, Write};
use cells::{CellMut, Cells};
pub(crate) use claims::KeyClaim;
pub use codec::{clock_of_bytes, clock_to_bytes};
pub(crate) use codec::{put_clock, put_sums, sums_of_bytes, sums_to_bytes};
pub(crate) use conflicts::Alert;
pub use conflicts::{Conflict, Conflicts, Duplicate, DuplicatedKey, Duplicates, TypedValue};
pub use context::RecordContext;
pub(crate) use deferred::{Folded, NewWrite, WriteDetails};
use effects::PlaceValue;
pub use expiry_limits::{ExpiryLimit, ExpiryLimits};

pub use handler::{Compile, Handler, Resolver, Siblings};
use kept_deadline::KeptDeadlines;
pub use kept_deadline::{KeptDeadline, KeptDelta};
pub(crate) use large_writes::OwnedPut;
pub use order::Order;
pub use own_writes::LastWrites;
pub use place::Place;
pub use progress::RegionProgress;
pub use provisional::{
    Basis, KeyHistory, KeyName, Part, Provisional, ProvisionalWrite, Undone, Validity, WriteList,
};
pub use runs::CounterRun;
pub use sketch::Class;
pub(crate) use state::CrdtState;
pub use string_edit::EDITED_LEN_MIN;
pub(crate) use stripe_meta::{Increment, StripeMeta};
pub use terms::Terms;
pub(crate) use tombstones::Purge;
pub use tombstones::{Absence, Horizon};
pub(crate) use usage::StripeMetaGuard;

/// The change that one record makes to one key.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Delta {
    /// The delta describes the whole key: unlisted places are empty on the sender.
    pub is_whole: bool,
    /// The change to each listed place.
    pub places: BTreeMap<Place, CellDelta>,
    /// The expiries among the changes. They explain missing values that no client removed.
    pub expired: VersionVector,
    /// The expiries that no replica needs to remember any longer.
    pub purged: VersionVector,
    /// The deadline that the writer saw, for values that survive a concurrent delete.
    pub kept: KeptDelta,
}

impl Delta {
    /// Takes out the places for [`DotMap::join_taken`], unless they are needed after the join: in a
    /// partial delta, for the orphans of a type with a root, and for overlapping patches.
    pub(crate) fn take_places(&mut self) -> Option<BTreeMap<Place, CellDelta>> {
        let has_root =
            |place: &Place| matches!(place, Place::In(Kind::Other(of), _) if of.root().is_some());
        let is_needed =
            !self.is_whole || self.places.keys().any(|it| has_root(it) || it.is_patch());
        (!is_needed).then(|| std::mem::take(&mut self.places))
    }

    /// Validates a remote delta whose sender had seen no timestamp after `latest`.
    pub(crate) fn check(&self, latest: Hlc) -> Result<(), DecodeError> {
        let is_valid = self.places.keys().all(|place| place.is_valid(latest));
        if is_valid { Ok(()) } else { Err(DecodeError::NotAValue) }
    }
}

/// Read access to a key's current value in the store.
pub trait StoredValue {
    /// Its type, or `None` if the key does not exist.
    fn kind(&self) -> Option<Kind>;

    /// Its type for merging.
    fn class(&self) -> Option<Class> {
        self.kind().map(Class::Plain)
    }

    /// The encoded value of a place.
    fn get(&self, place: &Place) -> Option<Box<[u8]>>;

    /// Whether it has no places other than these and its deadline.
    fn has_only(&self, places: &mut dyn Iterator<Item = &Place>) -> bool;
}

/// The updates that bring the stored value in line with a join's result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes {
    /// Delete the value first.
    pub clears: bool,
    /// Then set each of these places to [`DotMap::reading`], or remove it if that is `None`. For
    /// the deadline, use [`DotMap::deadline`].
    pub places: Vec<Place>,
}

/// The CRDT metadata of one key: a cell for each place with unstable writes or siblings.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct DotMap {
    cells: Cells,
    /// Compaction waits until this is stable.
    pub(crate) kept_until: VersionVector,
    /// The unstable expiries that have removed the key's value here.
    pub(crate) expired: VersionVector,
    /// At most the timestamp of any write that they removed. It is 0 after a snapshot or a state
    /// transfer, which do not have it.
    pub(crate) oldest_expired: Hlc,
    pub(crate) kept: KeptDeadlines,
}

impl DotMap {
    /// Merges a remote delta into a key whose current value is `shown`. Idempotent.
    pub fn join(&mut self, delta: &Delta, clocks: Clocks<'_>, shown: &impl StoredValue) -> Changes {
        if clocks.own.includes(clocks.theirs) {
            return Changes { clears: false, places: Vec::new() };
        }
        self.prepare_expiries(delta, clocks.own, shown);
        self.stand_in_for_patches(&delta.places, clocks.theirs);
        let completed = self.with_stand_in(delta, clocks);
        let delta = completed.as_ref().unwrap_or(delta);
        if !self.prepare_patches(delta, clocks, shown) {
            self.prepare_string((&delta.places, delta.is_whole), clocks.own, shown);
        }
        if delta.is_whole {
            self.remove_unlisted(&delta.places, clocks);
        }
        for (place, incoming) in &delta.places {
            self.join_place(place, incoming, clocks, shown);
        }
        self.finish_join(delta, clocks, shown)
    }

    /// Like [`DotMap::join`], after [`Delta::take_places`]. It frees each place as it makes the
    /// cell, so a large collection is never in memory in both forms.
    pub(crate) fn join_taken(
        &mut self,
        (delta, places): (&Delta, BTreeMap<Place, CellDelta>),
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) -> Changes {
        if clocks.own.includes(clocks.theirs) {
            return Changes { clears: false, places: Vec::new() };
        }
        self.prepare_expiries(delta, clocks.own, shown);
        self.stand_in_for_patches(&places, clocks.theirs);
        self.prepare_string((&places, true), clocks.own, shown);
        self.remove_unlisted(&places, clocks);
        for (place, incoming) in places {
            self.join_place(&place, &incoming, clocks, shown);
        }
        self.finish_join(delta, clocks, shown)
    }

    /// Merges the removal of all places that a whole delta does not list.
    fn remove_unlisted(&mut self, listed: &BTreeMap<Place, CellDelta>, clocks: Clocks<'_>) {
        let mut is_unsettled = false;
        self.cells.retain(|place, cell| {
            if listed.contains_key(place) {
                return true;
            }
            is_unsettled |= cell.join(&CellDelta::nothing(), clocks);
            !cell.is_empty()
        });
        if is_unsettled {
            self.keep_until_joined(clocks);
        }
    }

    fn join_place(
        &mut self,
        place: &Place,
        incoming: &CellDelta,
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) {
        let mut cell = self.cell(place, shown);
        let (is_unsettled, is_empty) = (cell.join(incoming, clocks), cell.is_empty());
        drop(cell);
        if is_empty {
            self.cells.remove(place);
        } else if is_unsettled {
            self.keep_until_joined(clocks);
        }
    }

    /// Delays compaction until the records on both sides of a join are stable.
    fn keep_until_joined(&mut self, clocks: Clocks<'_>) {
        self.keep_until(clocks.own);
        self.keep_until(clocks.theirs);
    }

    /// Decides the key's type once its cells are joined. It reads the places of a partial delta
    /// only.
    fn finish_join(
        &mut self,
        delta: &Delta,
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) -> Changes {
        self.note_expiries(delta, clocks, shown);
        let before = shown.class();
        let after = if delta.is_whole { self.newest_kind() } else { self.kind_after(delta, shown) };
        let clears = delta.is_whole || after != before;
        if clears {
            self.pin_stable_deadline(delta, shown);
        }
        let changes_deadline = self.join_kept(delta, clocks, shown);
        let is_another = before.is_some() && after != before;
        if is_another || after.is_none() {
            self.keep_until_joined(clocks);
        }
        let is_shown = |place: &&Place| {
            after.is_some() && place.class().is_none_or(|kind| Some(kind) == after)
        };
        let mut places: Vec<Place> = match clears {
            true => self.cells.keys().filter(is_shown).cloned().collect(),
            false => delta.places.keys().filter(is_shown).cloned().collect(),
        };
        if self.finish_patches(delta, clocks, clears) && after == Place::string().class() {
            places.push(Place::string());
        }
        let shows_kept = after.is_some() && (changes_deadline || clears && self.relies_on_kept());
        if shows_kept && places.first() != Some(&Place::Deadline) {
            places.insert(0, Place::Deadline);
        }
        Changes { clears, places }
    }

    /// Prepares to join a key's full state from a peer that does not count this replica yet. The
    /// peer's stable values may be new here, and are never older than the local stable ones.
    pub(crate) fn renew(&mut self, delta: &Delta) {
        for (place, incoming) in &delta.places {
            let stable = incoming.writes.iter().flatten().find(|write| write.root == Dot::STABLE);
            let is_stable_here = || !self.cells.contains_key(place) || self.is_pinned(place);
            let Some(stable) = stable.filter(|_| is_stable_here()) else { continue };
            self.cells.insert(place.clone(), Box::new(Cell::stable(Some(stable.value.clone()))));
        }
    }

    /// Bootstraps a key without metadata from a peer's full state, on a replica that is joining.
    /// Stable writes count as new, but writes that were observed and removed here stay removed.
    pub(crate) fn begin(&mut self, delta: &Delta, own: &VersionVector) -> Changes {
        let is_new = |dot: Dot| dot == Dot::STABLE || !own.covers(dot);
        let cells = delta.places.iter().map(|(place, incoming)| {
            let writes =
                incoming.writes.iter().flatten().filter(|write| is_new(write.dot)).cloned();
            let sums = incoming.sums.iter().filter(|sum| is_new(sum.first)).copied();
            (place.clone(), Box::new(Cell::of_parts(writes.collect(), sums.collect())))
        });
        self.cells = cells.filter(|(_, cell)| !cell.is_empty()).collect();
        self.expired.join(&delta.expired);
        self.kept.add_new(&delta.kept, own);
        let kind = self.newest_kind();
        let is_shown =
            |place: &&Place| kind.is_some() && place.class().is_none_or(|of| Some(of) == kind);
        let kept = self.relies_on_kept().then_some(&Place::Deadline);
        let places = kept.into_iter().chain(self.cells.keys()).filter(is_shown).cloned().collect();
        Changes { clears: true, places }
    }

    fn cell(&mut self, place: &Place, shown: &impl StoredValue) -> CellMut<'_> {
        let is_derived = self.is_derived(place);
        self.cells.open(place, || Cell::stable((!is_derived).then(|| shown.get(place)).flatten()))
    }

    /// Whether the stored value of a place results from other metadata, and is not a stable write.
    fn is_derived(&self, place: &Place) -> bool {
        match place {
            Place::Deadline => !self.kept.is_empty(),
            _ => place.kind() == Some(Kind::String) && self.has_patches(),
        }
    }

    /// The visible value of a place, or `None` if it has no cell or was removed.
    #[must_use]
    pub fn reading(&self, place: &Place) -> Option<CellValue<'_>> {
        self.cells.get(place)?.reading_at(place)
    }

    /// The latest write or increment of a place that has a cell.
    pub(crate) fn newest(&self, place: &Place) -> Option<Dot> {
        self.cells.get(place)?.newest()
    }

    /// Whether the key's deadline has a write that has not been compacted. The empty one with which
    /// a primary's value fences earlier terms renews nothing, and does not count.
    pub(crate) fn has_deadline_write(&self) -> bool {
        let is_fence = |it: &Write| it.is_restored && it.term.is_some();
        let writes = self.cells.get(&Place::Deadline).map_or(&[][..], |it| it.writes());
        writes.iter().any(|it| it.dot != Dot::STABLE && !is_fence(it))
    }

    /// The places that have a cell.
    pub(crate) fn places(&self) -> impl Iterator<Item = &Place> {
        self.cells.keys()
    }

    /// The siblings of a place that a handler may choose from, oldest first, if there are several.
    pub(crate) fn competing(&self, place: &Place) -> Option<&[Write]> {
        let writes = self.cells.get(place).filter(|cell| cell.has_siblings(place))?.originals();
        let newest = terms::newest_term(writes);
        let writes = &writes[writes.partition_point(|it| terms::is_fenced(it.term, newest))..];
        (writes.len() > 1).then_some(writes)
    }

    /// Whether all writes and increments are causally stable.
    pub(crate) fn is_stable(&self, stable: &VersionVector) -> bool {
        self.cells.iter().all(|(_, cell)| cell.is_stable(stable))
    }

    /// The key's full state for a state transfer, given the places of its stored value.
    pub(crate) fn whole(&self, value: Vec<(Place, PlaceValue)>) -> Delta {
        let mut loaded = Cow::Borrowed(self);
        if self.has_stored_string() {
            loaded.to_mut().load_string(|| value.first()?.1.clone());
        }
        let stable = |value| Cell::stable(Some(value)).statement();
        let value = value.into_iter().filter(|it| !self.is_derived(&it.0));
        let value = value.filter_map(|(place, held)| Some((place, stable(held?))));
        let dots = loaded.cells.iter().map(|(place, cell)| (place.clone(), cell.statement()));
        // Cells come last, so they override the stored value.
        let places = value.chain(dots).collect();
        let (expired, kept) = (self.expired.clone(), self.kept.statement());
        Delta { is_whole: true, places, expired, kept, ..Delta::default() }
    }

    /// Prepares to join a key's full state from a peer that has compacted to a different point.
    /// `own` and `theirs` are the two stable frontiers.
    pub(crate) fn align(
        &mut self,
        delta: &mut Delta,
        (own, theirs): (&VersionVector, &VersionVector),
        shown: &impl StoredValue,
    ) {
        self.align_kept(delta, (own, theirs), shown);
        self.align_patches(delta, (own, theirs), shown);
        for (place, incoming) in &mut delta.places {
            self.cell(place, shown).align(incoming, own, theirs);
        }
    }

    /// The places with conflicting concurrent values.
    pub(crate) fn siblings(&self) -> impl Iterator<Item = (&Place, &[Write])> {
        let cells = self.cells.iter().filter(|(place, cell)| cell.has_siblings(place));
        cells.map(|(place, cell)| (place, cell.originals()))
    }

    /// Like [`DotMap::siblings`], with `None` for each other place, to bound a search.
    pub(crate) fn siblings_by_place(&self) -> impl Iterator<Item = Option<(&Place, &[Write])>> {
        self.cells.iter().map(|(at, cell)| cell.has_siblings(at).then(|| (at, cell.originals())))
    }

    pub(crate) fn has_siblings(&self) -> bool {
        self.siblings().next().is_some()
    }

    /// Whether every cell holds siblings. Other cells can contain a copy of the stored value.
    pub(crate) fn has_only_siblings(&self) -> bool {
        self.cells.iter().all(|(place, cell)| cell.has_siblings(place))
    }

    /// Drops causally stable metadata. Returns whether the map is now empty.
    pub fn compact(&mut self, stable: &VersionVector) -> bool {
        if self.has_dots() && !stable.includes(&self.kept_until) {
            return false;
        }
        self.kept_until = VersionVector::default();
        if stable.includes(&self.expired) {
            self.expired = VersionVector::default();
        }
        self.compact_kept(stable);
        if self.kept.is_empty() {
            self.drop_stable_orphans(stable);
        }
        self.compact_patches(stable);
        // A hidden type may become visible again, and replicas compact at different times.
        let is_contested = self.is_contested();
        let has_patches = self.has_patches();
        self.cells.retain(|place, cell| {
            // The stored score may be rounded, and later increments need the exact sum.
            let is_stable = cell.compact(stable) && !effects::is_rounded(place, cell.reading());
            let is_patched = has_patches && place.kind() == Some(Kind::String);
            let is_needed = is_contested || is_patched || self.kept.needs(place, cell);
            !cell.is_empty() && (is_needed || !is_stable || cell.has_siblings(place))
        });
        self.is_empty()
    }

    /// Ends a type conflict with elements that can never be visible again. They go all at once,
    /// because one orphan can be what makes another an orphan.
    fn drop_stable_orphans(&mut self, stable: &VersionVector) {
        let orphans = self.hidden_orphans();
        if orphans.iter().all(|place| self.cells[place].is_stable(stable)) {
            orphans.iter().for_each(|place| drop(self.cells.remove(place)));
        }
    }

    /// The key's type after a partial delta.
    fn kind_after(&self, delta: &Delta, shown: &impl StoredValue) -> Option<Class> {
        let before = shown.class();
        let is_gone = |place: &&Place| place.class().is_some() && self.reading(place).is_none();
        let mut gone = delta.places.keys().filter(is_gone).peekable();
        let is_emptied = gone.peek().is_some() && shown.has_only(&mut gone);
        let dots = self.kinds().0;
        let goes_on = !self.is_contested() && (dots == before || dots.is_none());
        if before.is_some() && goes_on && !is_emptied { before } else { self.newest_kind() }
    }

    /// The places that are hidden because `kind` won a type conflict.
    #[must_use]
    pub fn hidden_by(&self, kind: Class) -> Vec<Place> {
        let is_hidden = |place: &&Place| place.class().is_some_and(|of| of != kind);
        match self.is_contested() {
            true => self.cells.keys().filter(is_hidden).cloned().collect(),
            false => Vec::new(),
        }
    }

    /// Whether concurrent writes gave the key different types.
    fn is_contested(&self) -> bool {
        let (first, last) = self.kinds();
        first != last
    }

    /// The types of the first and the last cell. Cells are sorted by type.
    fn kinds(&self) -> (Option<Class>, Option<Class>) {
        // Only the deadline has no type, and it sorts first.
        let first = self.cells.keys().take(2).find_map(Place::class);
        (first, self.cells.keys().next_back().and_then(Place::class))
    }

    /// The type of the latest write.
    fn newest_kind(&self) -> Option<Class> {
        // While a deleted value's edits keep arriving, this saves looking at all of them each time.
        if let (Some(Class::Plain(kind @ Kind::Other(other))), false) =
            (self.kinds().0, self.is_contested())
            && other
                .root()
                .is_some_and(|root| self.reading(&Place::In(kind, root.into())).is_none())
        {
            return None;
        }
        self.newest_cell().map(|(class, ..)| class)
    }

    /// The cell with the latest write. An orphan is never visible, so it cannot win a type
    /// conflict.
    fn newest_cell(&self) -> Option<(Class, &Place, &Cell)> {
        let orphans = self.hidden_orphans();
        let cells = self.cells.iter().filter(|(place, _)| !orphans.contains(place));
        let live =
            cells.filter_map(|(place, cell)| Some(((cell.rank()?, place.class()?), place, cell)));
        let fenced = self.fenced_classes(&orphans);
        let ((_, class), place, cell) =
            live.max_by_key(|(newest, ..)| (!fenced.contains(&newest.1), *newest))?;
        Some((class, place, cell))
    }

    /// The [orphans](crate::types::Elements::orphans) in a type conflict, during which every place
    /// has a cell. Without a conflict, the stored value finds its own.
    fn hidden_orphans(&self) -> BTreeSet<Place> {
        if !self.is_contested() {
            return BTreeSet::new();
        }
        let mut values = BTreeMap::new();
        for (place, cell) in self.cells.iter() {
            if let Place::In(Kind::Other(other), name) = place
                // Any value will do for a counter that has only increments.
                && let Some(value) = cell.reading_at(place).map(|it| it.value.unwrap_or(b"0"))
                && other.accepts(ElementEdit::Put(name, value))
            {
                values.entry(*other).or_insert_with(|| other.create()).put_element(name, value);
            }
        }
        let mut orphans = BTreeSet::new();
        for (other, value) in values {
            orphans.extend(value.orphans().into_iter().map(|it| Place::In(Kind::Other(other), it)));
        }
        orphans
    }
}

/// Local writes, which observe everything in the map. The returned counter runs must be logged with
/// the write, so that peers reset only the increments that it observed.
impl DotMap {
    /// Overwrites a place, or removes it if `by` is `None`.
    pub fn hold(&mut self, place: &Place, by: Option<Write>) -> Vec<CounterRun> {
        if *place == Place::string() && by.as_ref().is_none_or(|write| !write.is_restored) {
            self.remove_patches(|_| true);
        }
        let mut cell = self.cells.open(place, Cell::default);
        cell.replace(by);
        let sums = cell.sums().to_vec();
        if cell.is_empty() {
            drop(cell);
            self.cells.remove(place);
        }
        sums
    }

    /// Removes all places.
    pub fn clear(&mut self) -> Vec<(Place, Vec<CounterRun>)> {
        self.kept = KeptDeadlines::default();
        self.cells.retain(|_, cell| {
            cell.replace(None);
            !cell.is_empty()
        });
        self.cells.iter().map(|(place, cell)| (place.clone(), cell.sums().to_vec())).collect()
    }

    /// Like [`DotMap::clear`], but keeps the deadline so that concurrent additions expire too.
    /// `stable` is the stored deadline, used if it has no cell.
    pub fn expire(&mut self, stable: Option<Box<[u8]>>) -> Vec<(Place, Vec<CounterRun>)> {
        let stable = self.kept.is_empty().then(|| Box::new(Cell::stable(stable)));
        let deadline = self.cells.remove(&Place::Deadline).or(stable);
        let cleared = self.clear();
        deadline.into_iter().for_each(|cell| self.cells.insert(Place::Deadline, cell));
        cleared
    }

    /// Increments a place. `stable` is its stored value, used if it has no cell. `held` covers the
    /// records that all replicas have; a counter run within it is closed and a new one starts.
    /// `deadline_ms` is the [deadline](CounterRun::deadline_ms) of a hash field. The caller has
    /// checked [`DotMap::can_add`].
    pub fn add(
        &mut self,
        place: &Place,
        dot: Dot,
        held: &VersionVector,
        by: Amount,
        stable: Option<Box<[u8]>>,
        deadline_ms: Option<u64>,
    ) -> CounterRun {
        debug_assert!(
            self.can_add(place, dot, by),
            "a record increments no place that it has reset"
        );
        if place.kind() == Some(Kind::String) {
            self.load_string(|| stable.clone());
        }
        let stable = stable.filter(|_| !self.is_derived(place));
        self.cells.open(place, || Cell::stable(stable)).add(dot, held, by, deadline_ms)
    }

    /// Whether the local record `dot` can increment this place. If not, it must overwrite it.
    #[must_use]
    pub fn can_add(&self, place: &Place, dot: Dot, by: Amount) -> bool {
        self.cells.get(place).is_none_or(|cell| cell.can_add(dot, by))
    }

    /// Delays compaction until `clock` is stable. Used when a key is removed or changes type.
    pub fn keep_until(&mut self, clock: &VersionVector) {
        if self.has_dots() {
            self.kept_until.join(clock);
        }
    }

    fn has_dots(&self) -> bool {
        !self.cells.is_empty() || !self.kept.is_empty()
    }

    /// Whether the key needs no metadata.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_dots() && self.expired.ends().len() == 0
    }
}
