//! Drops stable patches, and reconciles replicas that have dropped different ones.

use trefoil_clock::{Dot, VersionVector};

use super::{Patch, patched};
use crate::crdt::cell::Cell;
use crate::crdt::{CellDelta, Delta, DotMap, Place, StoredValue, Write};
use crate::item::STORED;

impl DotMap {
    /// Makes a stable base refer to the stored value, and drops the oldest stable patches.
    pub(in crate::crdt) fn compact_patches(&mut self, stable: &VersionVector) {
        if !self.has_patches() || self.is_contested() || self.has_string_siblings() {
            return;
        }
        let is_settled = |place: &Place, cell: &Cell| {
            cell.is_stable(stable)
                && cell.sums().iter().all(|run| stable.covers(run.last_dot()))
                && !self.kept.needs(place, cell)
        };
        if self.base().is_some_and(|base| !is_settled(&Place::string(), base)) {
            return;
        }
        let unsettled = self.patch_cells().filter(|(place, cell)| !is_settled(place, cell));
        let first_kept = unsettled
            .flat_map(|(place, cell)| cell.writes().iter().map(move |it| (place, &it.value)))
            .filter_map(|(place, value)| Some(Patch::of(place, value)?.order))
            .min();
        // Increments apply after all patches, so they become stable only with the last.
        if first_kept.is_some() && self.has_string_increments() {
            return;
        }
        let (first_kept, count) = (first_kept.map(<[u8]>::to_vec), self.cells.len());
        self.cells.remove_if(|place, cell| {
            let order = || Patch::of_cell((place, cell)).map(|patch| patch.order);
            place.is_patch()
                && is_settled(place, cell)
                && first_kept.as_deref().is_none_or(|first| order() < Some(first))
        });
        if self.cells.len() < count || self.base().is_some_and(|base| base.reading().is_some()) {
            self.cells.insert(Place::string(), Box::new(Cell::stable(Some(STORED.into()))));
        }
    }

    /// Whether the place is a stable base that only its patches keep in a cell.
    pub(in crate::crdt) fn is_pinned(&self, place: &Place) -> bool {
        *place == Place::string()
            && self.has_patches()
            && !self.has_string_increments()
            && matches!(self.strings(), [write] if write.dot == Dot::STABLE)
    }

    /// If one side of a state transfer has dropped stable patches that the other still has, gives
    /// its base to the other. `own` and `theirs` are the two stable frontiers.
    pub(in crate::crdt) fn align_patches(
        &mut self,
        delta: &mut Delta,
        (own, theirs): (&VersionVector, &VersionVector),
        shown: &impl StoredValue,
    ) {
        let sent = |place: &Place| {
            delta.places.get(place).and_then(|it| it.writes.as_deref()).unwrap_or_default()
        };
        let here = |place: &Place| self.cells.get(place).map_or(&[][..], |cell| cell.writes());
        let lacks_stable = |all: &[Write], rest: &[Write], frontier: &VersionVector| {
            all.iter().any(|it| frontier.covers(it.dot) && rest.iter().all(|of| of.dot != it.dot))
        };
        let sent_patches = || delta.places.keys().filter(|place| place.is_patch());
        let stable = |writes: &[Write]| {
            writes.iter().find(|write| write.dot == Dot::STABLE).map(|write| write.value.clone())
        };
        if self.patch_cells().any(|(place, cell)| lacks_stable(cell.writes(), sent(place), theirs))
            && self.strings().iter().all(|write| theirs.covers(write.dot))
            && let Some(base) = stable(sent(&Place::string()))
        {
            // The sent base may lack patches that this side has dropped.
            let patches = sent_patches().filter_map(|it| Patch::of(it, &sent(it).last()?.value));
            let writes = vec![Write::new(Dot::STABLE, patched(Some(&base), patches))];
            let runs = self.base().map(|base| base.sums().to_vec()).unwrap_or_default();
            self.cells.insert(Place::string(), Box::new(Cell::of_parts(writes, runs)));
        } else if sent(&Place::string()).is_empty()
            && sent_patches().any(|place| lacks_stable(sent(place), here(place), own))
        {
            self.load_string(|| shown.get(&Place::string()));
            let base = match self.base().is_some() || self.has_patches() {
                true => stable(self.strings()),
                false => shown.get(&Place::string()),
            };
            if let Some(base) = base {
                let cell = delta.places.entry(Place::string()).or_insert_with(CellDelta::nothing);
                cell.writes = Some(vec![Write::new(Dot::STABLE, base)]);
            }
        }
    }
}
