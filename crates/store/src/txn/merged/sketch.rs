//! Writes the outcome of a merge into a stored HyperLogLog sketch.

use crate::crdt::sketch::PRESENCE;
use crate::crdt::{Changes, DotMap, Place};
use crate::hyperloglog::{Encoding, Sketch, Update};
use crate::key::Key;
use crate::txn::sketch::raw;
use crate::txn::{Deadline, Txn};

impl Txn<'_> {
    /// Gives each changed register its merged rank.
    pub(super) fn show_sketch(&mut self, key: &Key<'_>, changes: &Changes, dots: &DotMap) {
        let merged = changes.places.iter().filter_map(|place| match *place {
            Place::Register(index) if index != PRESENCE => {
                let rank = dots.reading(place).and_then(|it| it.value?.first().copied());
                Some((index, rank.unwrap_or(0)))
            }
            _ => None,
        });
        let updates = merged.clone().filter_map(|(index, rank)| Update::new(index, rank));
        let kept = self.look_up(key).filter(|(_, entry)| !changes.clears && entry.is_string());
        let kept = kept.and_then(|(_, entry)| Sketch::parse(entry.value().bytes()).ok());
        let only_rises = kept.is_some_and(|sketch| {
            merged.clone().all(|(index, rank)| sketch.rank(index).is_ok_and(|old| old <= rank))
        });
        if only_rises && self.raise_registers(key, updates.clone(), Encoding::Sparse).is_ok() {
            return;
        }
        let mut registers = kept.and_then(|sketch| sketch.registers().ok()).unwrap_or_default();
        merged.for_each(|(index, _)| registers.clear(index));
        registers.extend(updates);
        let deadline = if changes.clears { Deadline::None } else { Deadline::Keep };
        self.put(key, raw(&registers.encode_canonical()), deadline);
    }
}
