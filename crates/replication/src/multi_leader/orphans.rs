//! Closes state transfers whose sender was retired halfway.
//!
//! Such a transfer leaves some stripes ahead of the version vector. If no remaining peer has the
//! records, the partial state is all that survives, and the version vector must adopt it.

use std::collections::BTreeMap;

use trefoil_clock::{Dot, Origin, RegionId, VersionVector};

use super::Members;

/// Members adopt orphans this far apart, in id order, so that each one sees the previous result.
const TURN_MS: u64 = 2_000;

/// Tracks whether any peer can still complete an interrupted transfer.
#[derive(Default)]
pub struct Orphans {
    /// Records that only some stripes had when this epoch began.
    partial: VersionVector,
    /// Each peer's origin when it last subscribed, if it knew of all retirements.
    informed: BTreeMap<RegionId, Option<Origin>>,
    /// The origin and version vector in each peer's latest report.
    reported: BTreeMap<RegionId, (Origin, VersionVector)>,
    orphaned_since_ms: Option<u64>,
}

impl Orphans {
    /// An epoch began while only some stripes had the `partial` records.
    pub fn on_epoch_start(&mut self, partial: VersionVector) {
        self.partial = partial;
    }

    /// A peer subscribed. `origin` is `None` if it may still receive from a retired member.
    pub fn on_subscribe(&mut self, peer: RegionId, origin: Option<Origin>) {
        self.informed.insert(peer, origin);
    }

    /// A peer reported its progress.
    pub fn on_report(&mut self, peer: RegionId, origin: Origin, clock: VersionVector) {
        self.reported.insert(peer, (origin, clock));
    }

    /// Replaces [`Orphans::on_timeout`] while a state transfer runs, since it may fill the gap.
    pub fn on_transfer(&mut self) {
        self.orphaned_since_ms = None;
    }

    /// Returns the records to add to the `local` version vector now.
    pub fn on_timeout(
        &mut self,
        wall_ms: u64,
        members: &Members,
        local: &VersionVector,
    ) -> Option<VersionVector> {
        let mut orphans = VersionVector::default();
        for end in self.partial.ends().filter(|end| !local.covers(*end)) {
            if members.is_gone(end.origin.region())
                && members.others().all(|peer| self.lacks(peer, end))
            {
                orphans.advance(end);
            }
        }
        if orphans.ends().len() == 0 {
            self.orphaned_since_ms = None;
            return None;
        }
        let delay_ms =
            members.others().filter(|peer| *peer < members.own()).count() as u64 * TURN_MS;
        let since_ms = *self.orphaned_since_ms.get_or_insert(wall_ms);
        (wall_ms.abs_diff(since_ms) >= delay_ms).then_some(orphans)
    }

    fn lacks(&self, peer: RegionId, record: Dot) -> bool {
        self.reported.get(&peer).is_some_and(|(origin, clock)| {
            self.informed.get(&peer) == Some(&Some(*origin)) && !clock.covers(record)
        })
    }
}
