//! Patches: writes to some bits of a string, which merge independently of each other (ADR 77).
//!
//! A patch has a place of its own, named by its range. The visible string is the *base*, which is
//! the value of [`Place::string`], with all patches applied in timestamp order, plus any
//! increments. A patch sets bits to fixed values, so applying it again changes nothing.
//!
//! Invariants:
//! * While a key has patches, its base has a cell, or there is no base.
//! * A stable base may already contain patches, and is usually [`STORED`]. That is safe because any
//!   write that removes a patch has observed the stable base, and removes it too.
//! * An unstable base contains only what its writer put there.
//! * Stable patches are dropped oldest first, so the remaining ones are the latest.

mod conflicts;
mod stability;

use std::ops::{Bound, Range};

use trefoil_clock::Dot;

use super::cell::Cell;
use super::{Class, Clocks, CounterRun, Delta, DotMap, Place, StoredValue, Write};
use crate::item::{self, Item, STORED};
use crate::{BitRange, Kind};

/// A patch's value starts with its big-endian timestamp, origin and sequence number, which order
/// it bytewise. A restored copy has another dot, and keeps its position this way.
const ORDER_LEN: usize = 8 + 4 + 8;

/// A range of scale `n` has at most 64 to the power of `n` bits. Places sort by scale and then by
/// start, which bounds how far back a search for overlaps must look.
const SCALE_MAX: u8 = 7;

fn len_max(scale: u8) -> u64 {
    1 << (6 * scale)
}

fn place_at(scale: u8, start: u64, len: u64) -> Place {
    let mut name = [scale; 17];
    name[1..9].copy_from_slice(&start.to_be_bytes());
    name[9..].copy_from_slice(&len.to_be_bytes());
    Place::In(Kind::String, name.into())
}

impl Place {
    pub(crate) fn patch(bits: BitRange) -> Place {
        let scale = (0..SCALE_MAX).find(|scale| bits.len <= len_max(*scale));
        place_at(scale.unwrap_or(SCALE_MAX), bits.start, bits.len)
    }

    pub(crate) fn is_patch(&self) -> bool {
        matches!(self, Place::In(Kind::String, name) if !name.is_empty())
    }

    /// The range of a patch's place.
    pub(crate) fn bits(&self) -> Option<BitRange> {
        let Place::In(Kind::String, name) = self else { return None };
        let ([start, len], []) = name.get(1..)?.as_chunks() else { return None };
        BitRange::checked(u64::from_be_bytes(*start), u64::from_be_bytes(*len))
    }
}

/// Completes the value of a patch, which is its sequence number and its bytes so far.
pub(super) fn with_dot(dot: Dot, value: &[u8]) -> Box<[u8]> {
    [&dot.stamp.0.to_be_bytes()[..], &dot.origin.0.to_be_bytes(), value].concat().into()
}

/// The bytes in the value of a patch.
pub(super) fn bytes_of(value: &[u8]) -> &[u8] {
    value.get(ORDER_LEN..).unwrap_or_default()
}

/// A decoded patch.
#[derive(Clone, Copy)]
struct Patch<'v> {
    order: &'v [u8],
    bits: BitRange,
    /// The bytes that `bits` lies in. Their other bits mean nothing.
    bytes: &'v [u8],
}

impl<'v> Patch<'v> {
    fn of(place: &Place, value: &'v [u8]) -> Option<Patch<'v>> {
        let (bits, (order, bytes)) = (place.bits()?, value.split_at_checked(ORDER_LEN)?);
        (bytes.len() == bits.bytes().len()).then_some(Patch { order, bits, bytes })
    }

    /// The visible patch of a cell.
    fn of_cell((place, cell): (&Place, &'v Cell)) -> Option<Patch<'v>> {
        Patch::of(place, cell.reading()?.value?)
    }

    /// Writes the patch's part of `range` into `window`, which holds the bytes of that range.
    fn apply(self, range: BitRange, window: &mut [u8]) {
        let Some(common) = self.bits.intersection(range) else { return };
        let within = |outer: BitRange| {
            let (Range { start, end }, first) = (common.bytes(), outer.bytes().start);
            start - first..end - first
        };
        common.copy(&self.bytes[within(self.bits)], &mut window[within(range)]);
    }
}

/// Applies patches to the register value of a string, which is missing if `base` is `None`.
fn patched<'v>(base: Option<&[u8]>, patches: impl Iterator<Item = Patch<'v>>) -> Box<[u8]> {
    let (value, item) = item::unwrap(base.unwrap_or_default());
    let mut patches: Vec<_> = patches.collect();
    patches.sort_unstable_by_key(|patch| patch.order);
    let len = patches.iter().map(|patch| patch.bits.bytes().end).fold(value.len(), usize::max);
    let mut value = value.to_vec();
    value.resize(len, 0);
    patches.iter().for_each(|patch| patch.apply(BitRange::of_bytes(0..len), &mut value));
    item::wrap(&value, if patches.is_empty() { item } else { item.map(Item::edited) })
}

impl Delta {
    fn base_writes(&self) -> Option<&[Write]> {
        self.places.get(&Place::string())?.writes.as_deref()
    }

    /// Whether a partial delta replaces the whole string, with the patches that it has observed.
    pub(super) fn overwrites_string(&self) -> bool {
        let is_overwrite = |writes: &[Write]| writes.iter().all(|write| !write.is_restored);
        !self.is_whole && !self.kept.only_adds && self.base_writes().is_some_and(is_overwrite)
    }

    /// Whether it adds patches, and changes nothing else but the deadline.
    fn only_patches(&self) -> bool {
        let mut places = self.places.iter().filter(|(place, _)| **place != Place::Deadline);
        !self.is_whole
            && !self.kept.only_adds
            && places.all(|(place, cell)| {
                place.is_patch() && cell.writes.as_ref().is_some_and(|it| !it.is_empty())
            })
    }
}

impl DotMap {
    fn patch_cells(&self) -> impl Iterator<Item = (&Place, &Cell)> {
        let after_base = self.cells.range((Bound::Excluded(Place::string()), Bound::Unbounded));
        after_base.take_while(|(place, _)| place.is_patch()).map(|(place, cell)| (place, &**cell))
    }

    /// The cells of the patches that may have bits in `bits`.
    fn patch_cells_near(&self, bits: BitRange) -> impl Iterator<Item = (&Place, &Cell)> {
        let of_scale = move |scale| {
            let first = place_at(scale, bits.start.saturating_sub(len_max(scale)), 0);
            self.cells.range(first..place_at(scale, bits.end(), 0))
        };
        // Most strings have only short patches, and the last one has the largest scale.
        let largest = match self.cells.keys().next_back() {
            Some(Place::In(Kind::String, name)) => name.first().map_or(0, |it| SCALE_MAX.min(*it)),
            _ => SCALE_MAX,
        };
        (0..=largest).flat_map(of_scale).map(|(place, cell)| (place, &**cell))
    }

    fn base(&self) -> Option<&Cell> {
        self.cells.string()
    }

    pub(crate) fn has_patches(&self) -> bool {
        match self.cells.keys().next_back() {
            // Only a type conflict puts other places after those of a string.
            Some(last) if last.kind() == Some(Kind::String) => last.is_patch(),
            _ => self.patch_cells().next().is_some(),
        }
    }

    /// Whether the string has increments that no write has reset.
    pub(crate) fn has_string_increments(&self) -> bool {
        self.base().is_some_and(|base| base.increments().next().is_some())
    }

    pub(crate) fn has_string_siblings(&self) -> bool {
        self.base().is_some_and(|base| base.has_siblings(&Place::string()))
    }

    /// Whether patches have recently met a concurrent write of the whole string, or created it.
    pub(crate) fn has_contended_patches(&self) -> bool {
        self.has_patches() && self.kept_until.ends().len() > 0
    }

    /// Whether a client's write of the whole string still has its dot.
    pub(crate) fn has_unstable_base(&self) -> bool {
        self.strings().iter().any(|write| write.dot != Dot::STABLE && !write.is_restored)
    }

    /// The dot of the base, if it is an unstable edit whose result only the stored value has.
    pub(crate) fn stored_edit(&self) -> Option<Dot> {
        let dot = self.strings().first().filter(|_| self.has_stored_string())?.dot;
        (dot != Dot::STABLE).then_some(dot)
    }

    /// Whether the local record `dot` has replaced the whole string.
    pub(crate) fn is_overwritten_by(&self, dot: Dot) -> bool {
        self.strings().iter().any(|write| write.dot == dot && !write.is_restored)
    }

    /// Applies all patches to a register value.
    pub(crate) fn patched(&self, base: Option<&[u8]>) -> Box<[u8]> {
        patched(base, self.patch_cells().filter_map(Patch::of_cell))
    }

    /// The visible content of some `bytes`, given a string that has all other patches.
    pub(crate) fn patched_bytes(&self, string: &[u8], bytes: Range<usize>) -> Vec<u8> {
        let mut window =
            string.get(bytes.start..bytes.end.min(string.len())).unwrap_or_default().to_vec();
        window.resize(bytes.len(), 0);
        let range = BitRange::of_bytes(bytes);
        let mut patches: Vec<_> = self.patch_cells_near(range).filter_map(Patch::of_cell).collect();
        patches.sort_unstable_by_key(|patch| patch.order);
        patches.iter().for_each(|patch| patch.apply(range, &mut window));
        window
    }

    /// Prepares the base for a patch of the stored string. `stored` returns that string's register
    /// value before the patch.
    pub(crate) fn pin_base(&mut self, stored: impl FnOnce() -> Option<Box<[u8]>>) {
        if self.stored_edit().is_some() {
            self.load_string(stored);
        } else if self.base().is_none() && !self.has_patches() {
            self.cells.insert(Place::string(), Box::new(Cell::stable(Some(STORED.into()))));
        }
    }

    pub(super) fn remove_patches(&mut self, is_removed: impl Fn(Dot) -> bool) {
        let places: Vec<Place> = self.patch_cells().map(|(place, _)| place.clone()).collect();
        for place in places {
            let writes = self.cells[&place].writes().iter().filter(|it| !is_removed(it.dot));
            match writes.cloned().collect::<Vec<_>>() {
                rest if rest.is_empty() => drop(self.cells.remove(&place)),
                rest => self.cells.insert(place, Box::new(Cell::of_parts(rest, Vec::new()))),
            }
        }
    }

    /// Keeps the invariants before a delta's cells are joined. Returns whether the delta only
    /// patches the string, so that a [`STORED`] base can stay.
    pub(super) fn prepare_patches(
        &mut self,
        delta: &Delta,
        clocks: Clocks<'_>,
        shown: &impl StoredValue,
    ) -> bool {
        if delta.overwrites_string() {
            self.remove_patches(|dot| clocks.theirs.covers(dot));
            return false;
        }
        if delta.is_whole || !delta.places.keys().any(Place::is_patch) {
            return false;
        }
        if shown.class() == Some(Class::Plain(Kind::String)) {
            self.pin_base(|| shown.get(&Place::string()));
        }
        if !delta.kept.only_adds {
            self.drop_compacted_runs(delta, clocks);
        }
        if self.strings().iter().any(|write| !clocks.theirs.covers(write.dot)) {
            self.keep_until_joined(clocks);
        }
        delta.only_patches()
    }

    /// A writer patches a string only if it has no increments, so it has compacted those that it
    /// observed, together with all earlier patches. If they counted, the string was a number, and
    /// the delta has a new base that includes them.
    fn drop_compacted_runs(&mut self, delta: &Delta, clocks: Clocks<'_>) {
        let is_compacted = |run: &CounterRun| run.counts() && clocks.theirs.covers(run.last_dot());
        let Some(base) = self.base().filter(|it| it.sums().iter().any(is_compacted)) else {
            return;
        };
        if delta.base_writes().is_some() {
            return self.remove_patches(|dot| clocks.theirs.covers(dot));
        }
        let runs = base.sums().iter().filter(|run| !is_compacted(run)).copied().collect();
        let rest = Cell::of_parts(base.writes().to_vec(), runs);
        if rest.is_empty() {
            self.cells.remove(&Place::string());
        } else {
            self.cells.insert(Place::string(), Box::new(rest));
        }
    }

    /// Completes a join. Returns whether the string must be rebuilt from its base, because
    /// applying the delta's patches to the stored value would not be enough.
    pub(super) fn finish_patches(
        &mut self,
        delta: &Delta,
        clocks: Clocks<'_>,
        clears: bool,
    ) -> bool {
        if !self.has_patches() && !delta.places.keys().any(Place::is_patch) {
            return false;
        }
        if clears || !delta.only_patches() {
            // The patches must not become a stable base while a replica still has the old one.
            self.keep_until_joined(clocks);
            return true;
        }
        self.has_string_increments()
    }
}
