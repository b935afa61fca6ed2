//! A matrix clock: one replica's knowledge of which records the other replicas have.
//!
//! See Wuu and Bernstein, "Efficient Solutions to the Replicated Log and Dictionary Problems"
//! (1984). Each peer reports two version vectors, which yield two frontiers:
//!
//! * *Held*: the minimum of all replicas' version vectors. Every replica has these records, so no
//!   future write can be concurrent with them.
//! * *Stable*: the minimum of all replicas' held frontiers. Every replica knows that all replicas
//!   have these records, so none still refers to their CRDT metadata, and it can be dropped.
//!
//! The caller must deliver a peer's report only after all records that the peer wrote before it.
//! Otherwise a write concurrent with a held record could still be in flight. A change of members
//! never moves a frontier back, because metadata may already have been dropped.

use crate::{RegionId, Shards, SortedMap, VersionVector};

/// The latest reports of all other regions or leaderless nodes.
#[derive(Clone, Default, Debug)]
pub struct MatrixClock {
    /// One row for each peer.
    others: SortedMap<RegionId, Row>,
    /// The two frontiers at the last change of members, which are lower bounds from then on. A new
    /// peer does not invalidate them, because it starts from a state transfer that includes them.
    floor: Frontiers,
}

#[derive(Clone, Default, Debug)]
struct Frontiers {
    held: VersionVector,
    stable: VersionVector,
}

#[derive(Clone, Debug)]
struct Row {
    /// The shards that the peer stores. It holds back the frontiers of these shards only.
    shards: Shards,
    /// The records that the peer has acknowledged durably.
    acked: VersionVector,
    /// The peer's held frontier.
    held: VersionVector,
}

impl Default for Row {
    fn default() -> Row {
        let (acked, held) = Default::default();
        Row { shards: Shards::ALL, acked, held }
    }
}

impl MatrixClock {
    /// The clock of a new leader. It starts from the frontiers that the previous leader may have
    /// announced, and has no reports from `others` yet.
    pub fn resuming(
        held: VersionVector,
        stable: VersionVector,
        others: impl IntoIterator<Item = RegionId>,
    ) -> MatrixClock {
        let others = others.into_iter().map(|other| (other, Row::default())).collect();
        MatrixClock { others, floor: Frontiers { held, stable } }
    }

    /// Sets the shards that a peer stores.
    pub fn set_shards(&mut self, other: RegionId, shards: Shards) {
        if let Some(row) = self.others.get_mut(&other) {
            row.shards = shards;
        }
    }

    /// Replaces the set of peers; `own` is this replica's version vector. A new peer starts with an
    /// empty row, so the frontiers stand still until it reports.
    pub fn set_others(&mut self, own: &VersionVector, others: impl IntoIterator<Item = RegionId>) {
        self.floor = Frontiers { held: self.held(own), stable: self.stable(own) };
        let mut known = std::mem::take(&mut self.others);
        let with = |other| (other, known.remove(&other).unwrap_or_default());
        self.others = others.into_iter().map(with).collect();
    }

    /// Records a peer's version vector. Reports from non-members are ignored.
    pub fn on_acked(&mut self, other: RegionId, acked: &VersionVector) {
        if let Some(row) = self.others.get_mut(&other) {
            row.acked.join(acked);
        }
    }

    /// Records a peer's held frontier. Reports from non-members are ignored.
    pub fn on_held(&mut self, other: RegionId, held: &VersionVector) {
        if let Some(row) = self.others.get_mut(&other) {
            row.held.join(held);
        }
    }

    /// Discards all reports and frontiers for `shards`. This replica has not received the records
    /// that precede those reports, so it has to collect them again.
    pub fn forget(&mut self, shards: Shards) {
        let others = Shards::ALL.without(shards);
        let rows = self.others.values_mut().flat_map(|row| [&mut row.acked, &mut row.held]);
        for vector in rows.chain([&mut self.floor.held, &mut self.floor.stable]) {
            *vector = vector.within(others);
        }
    }

    /// The version vector that a peer has reported.
    #[must_use]
    pub fn acked_by(&self, other: RegionId) -> Option<&VersionVector> {
        self.others.get(&other).map(|row| &row.acked)
    }

    /// Each peer's reported version vector and the shards that it stores, in order of region id.
    pub fn rows(&self) -> impl Iterator<Item = (&VersionVector, Shards)> {
        self.others.values().map(|row| (&row.acked, row.shards))
    }

    /// The held frontier: the records that all replicas are known to have. `own` is this replica's
    /// version vector.
    #[must_use]
    pub fn held(&self, own: &VersionVector) -> VersionVector {
        let mut held = own.clone();
        self.others.values().for_each(|row| held.meet(&row.acked, row.shards));
        held.join(&self.floor.held);
        held
    }

    /// The stable frontier: every replica knows that all replicas have these records.
    #[must_use]
    pub fn stable(&self, own: &VersionVector) -> VersionVector {
        let mut stable = self.held(own);
        self.others.values().for_each(|row| stable.meet(&row.held, row.shards));
        stable.join(&self.floor.stable);
        stable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dot, Hlc, Origin};

    fn up_to(stamp: u64) -> VersionVector {
        let mut clock = VersionVector::default();
        clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(1) });
        clock
    }

    #[test]
    fn all_records_of_a_sole_region_are_stable() {
        assert_eq!(MatrixClock::default().stable(&up_to(9)), up_to(9));
    }

    #[test]
    fn a_record_is_stable_once_all_replicas_know_that_all_have_it() {
        let (a, b) = (RegionId(1), RegionId(2));
        let mut matrix = MatrixClock::default();
        matrix.set_others(&VersionVector::default(), [a, b]);
        assert_eq!(matrix.held(&up_to(9)), VersionVector::default(), "no peer has reported");
        matrix.on_acked(a, &up_to(7));
        matrix.on_acked(b, &up_to(5));
        assert_eq!(matrix.held(&up_to(9)), up_to(5));
        matrix.on_held(a, &up_to(4));
        assert_eq!(matrix.stable(&up_to(9)), VersionVector::default());
        matrix.on_held(b, &up_to(3));
        assert_eq!(matrix.stable(&up_to(9)), up_to(3));
        matrix.set_others(&up_to(9), [a]);
        assert_eq!(matrix.stable(&up_to(9)), up_to(4), "a removed peer holds nothing back");
        matrix.set_others(&up_to(9), [a, b]);
        assert_eq!(matrix.held(&up_to(9)), up_to(7), "a new peer does not move it back");
        assert_eq!(matrix.stable(&up_to(9)), up_to(4));
        matrix.set_shards(b, Shards::DATA);
        assert_eq!(matrix.held(&up_to(9)), up_to(7), "a peer counts only in its own shards");
        matrix.on_acked(a, &up_to(8));
        assert_eq!(matrix.held(&up_to(9)), up_to(8));
        let next = MatrixClock::resuming(up_to(7), up_to(4), [a, b]);
        assert_eq!((next.held(&up_to(9)), next.stable(&up_to(9))), (up_to(7), up_to(4)));
    }
}
