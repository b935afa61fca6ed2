//! Fences the writes of a deposed primary (ADR 39).
//!
//! A primary applies a conditional command before a majority has confirmed it, so the write can
//! reach the others after a successor has written the same key. Each such write therefore carries
//! its term, which is the dot of the primary's claim, and an earlier term loses to a later one.
//!
//! Invariant: the winner depends only on the set of concurrent writes, so replicas converge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, ShardId};

use super::effects::KeyWrite;
use super::{Class, DotMap, Place, Write};

/// The last term that a node has begun in each partition.
pub type Terms = Arc<BTreeMap<ShardId, Dot>>;

pub(super) fn newest_term(writes: &[Write]) -> Option<Dot> {
    writes.iter().filter_map(|write| write.term).max()
}

/// Whether a write of `term` loses because a concurrent one has the term `newest`.
pub(super) fn is_fenced(term: Option<Dot>, newest: Option<Dot>) -> bool {
    term.is_some() && term < newest && !is_planted(Defect::DeposedWriteWins)
}

impl DotMap {
    /// The newest term of the values that a local write replaces. The write inherits it, so a lock
    /// stays protected when a plain command renews it.
    pub(crate) fn replaced_term(&self, write: &KeyWrite<'_>) -> Option<Dot> {
        if !self.cells.may_have_terms() {
            return None;
        }
        if write.is_whole {
            return self.cells.values().filter_map(|cell| newest_term(cell.writes())).max();
        }
        let cells = write.places().filter_map(|it| self.cells.get(&it.0));
        cells.filter_map(|cell| newest_term(cell.writes())).max()
    }

    /// The types that lose a type conflict because another type was written in a later term.
    pub(super) fn fenced_classes(&self, orphans: &BTreeSet<Place>) -> Vec<Class> {
        if !self.is_contested() {
            return Vec::new();
        }
        let mut terms = BTreeMap::<Class, Option<Dot>>::new();
        for (place, cell) in self.cells.iter() {
            if let Some(class) = place.class().filter(|_| !orphans.contains(place)) {
                let term = terms.entry(class).or_default();
                *term = newest_term(cell.writes()).max(*term);
            }
        }
        let newest = terms.values().copied().max().flatten();
        terms.retain(|_, term| is_fenced(*term, newest));
        terms.into_keys().collect()
    }
}
