//! Finds the values that patches hide, for the conflict log (P12).

use super::Patch;
use crate::BitRange;
use crate::crdt::terms::is_fenced;
use crate::crdt::{Amount, Clocks, Conflict, Delta, DotMap, Write};
use crate::item;
use crate::record::codec::Table;

impl BitRange {
    /// The name that clients see.
    pub(crate) fn label(self) -> String {
        format!("bits {}-{}", self.start, self.end().saturating_sub(1).max(self.start))
    }
}

fn conflict((table, key): (Table, &[u8]), name: &str, kept: Write, lost: Write) -> Conflict {
    let (key, name) = (key.into(), name.as_bytes().into());
    Conflict { table, key, name, kept, lost, types: None, duplicate: None }
}

impl DotMap {
    /// The bits to which a new patch in `delta` and a concurrent one here give different values.
    /// Call this before the join.
    pub(crate) fn overlapping_patches(
        &self,
        key: (Table, &[u8]),
        delta: &Delta,
        clocks: Clocks<'_>,
    ) -> Vec<Conflict> {
        let mut conflicts = Vec::new();
        if !self.has_patches() {
            return conflicts;
        }
        for (place, incoming) in delta.places.iter().filter(|(place, _)| place.is_patch()) {
            let writes = incoming.writes.iter().flatten();
            for new in writes.filter(|it| !it.is_restored && !clocks.own.covers(it.dot)) {
                let Some(patch) = Patch::of(place, &new.value) else { continue };
                for (other, cell) in self.patch_cells_near(patch.bits) {
                    let writes = cell.originals().iter().filter(|it| !clocks.theirs.covers(it.dot));
                    let patches = writes.filter_map(|it| Some((it, Patch::of(other, &it.value)?)));
                    conflicts.extend(patches.filter_map(|own| overlap(key, own, (new, patch))));
                }
            }
        }
        conflicts
    }

    /// The increments of a string that only its patches keep from being a number.
    pub(crate) fn patched_increments(&self, key: (Table, &[u8])) -> Option<Conflict> {
        let base = self.base().filter(|_| self.has_patches())?;
        let (reading, dot) = (base.reading()?, base.increments().max()?);
        let is_number = |value: &[u8]| Amount::of_text(item::unwrap(value).0).is_some();
        let value = reading.value.is_none_or(is_number).then(|| self.patched(reading.value))?;
        let newest = self.patch_cells().filter_map(|(_, cell)| cell.newest()).max()?;
        let kept = Write::new(newest, item::unwrap(&value).0.into()).shortened();
        let lost = Write::new(dot, reading.added?.to_text().into_bytes().into());
        (!is_number(&value)).then(|| conflict(key, "", kept, lost))
    }
}

/// The conflict between two concurrent patches, if their common bits differ.
fn overlap(
    key: (Table, &[u8]),
    a: (&Write, Patch<'_>),
    b: (&Write, Patch<'_>),
) -> Option<Conflict> {
    let common = a.1.bits.intersection(b.1.bits)?;
    let (mut earlier, mut later) = if a.1.order < b.1.order { (a, b) } else { (b, a) };
    if a.1.bits == b.1.bits && is_fenced(later.0.term, earlier.0.term) {
        std::mem::swap(&mut earlier, &mut later);
    }
    let [kept, lost] = [later, earlier].map(|(write, patch)| {
        let mut bytes = vec![0; common.bytes().len()];
        patch.apply(common, &mut bytes);
        Write::new(write.dot, bytes.into())
    });
    (kept.value != lost.value).then(|| conflict(key, &common.label(), kept, lost))
}
