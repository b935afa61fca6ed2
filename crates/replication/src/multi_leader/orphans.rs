//! Closes state transfers whose sender was retired halfway.
//!
//! Such a transfer leaves some stripes ahead of the version vector. If no remaining peer has the
//! records, the partial state is all that survives, and the version vector must adopt it.

use trefoil_clock::{Dot, Origin, RegionId, SortedMap, VersionVector};

use super::Members;

/// Members adopt orphans this far apart, in id order, so that each one sees the previous result.
const TURN_MS: u64 = 2_000;

/// Tracks whether any peer can still complete an interrupted transfer.
#[derive(Default)]
pub struct Orphans {
    /// Records that only some stripes had when this epoch began.
    partial: VersionVector,
    /// Each peer's origin when it last subscribed, if it knew of all retirements.
    informed: SortedMap<RegionId, Option<Origin>>,
    /// The version vector in each peer's latest subscription.
    subscribed: SortedMap<RegionId, VersionVector>,
    /// The origin and version vector in each peer's latest report.
    reported: SortedMap<RegionId, (Origin, VersionVector)>,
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

    /// A peer's subscription had this version vector. Call it before [`Orphans::on_subscribe`].
    pub fn on_subscriber_clock(&mut self, peer: RegionId, clock: VersionVector) {
        self.subscribed.insert(peer, clock);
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

    /// Whether a record's writer is retired, and no peer has the record or can still receive it.
    #[must_use]
    pub fn is_unobtainable(&self, members: &Members, record: Dot) -> bool {
        // A report can predate the peer's retirement of the writer. An informed subscription can't.
        let lacked = |peer| self.subscribed.get(&peer).is_some_and(|clock| !clock.covers(record));
        let writer = record.origin.region();
        // `is_gone` alone also holds for a new member that this node does not know yet.
        members.all().any(|id| id == writer && members.is_gone(id))
            && members.others().all(|peer| lacked(peer) && self.lacks(peer, record))
    }

    fn lacks(&self, peer: RegionId, record: Dot) -> bool {
        self.reported.get(&peer).is_some_and(|(origin, clock)| {
            self.informed.get(&peer) == Some(&Some(*origin)) && !clock.covers(record)
        })
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Epoch, Hlc};

    use super::*;

    #[test]
    fn a_record_is_unobtainable_once_every_peer_has_retired_its_writer_without_it() {
        let (own, peer, writer) = (RegionId(0), RegionId(1), RegionId(2));
        let origin = |region| Origin::of_region(region, Epoch(1));
        let record = Dot { origin: origin(writer), stamp: Hlc(7) };
        let (without, mut with) = (VersionVector::default(), VersionVector::default());
        with.advance(record);
        for (retired, is_informed, subscribed, reported, expected) in [
            (0b100, true, &without, &without, true),
            (0b000, true, &without, &without, false),
            (0b100, false, &without, &without, false),
            (0b100, true, &with, &without, false),
            (0b100, true, &without, &with, false),
        ] {
            let (members, mut orphans) = (Members::new(own, 3, retired), Orphans::default());
            assert!(!orphans.is_unobtainable(&members, record), "the peer has sent nothing");
            orphans.on_report(peer, origin(peer), reported.clone());
            orphans.on_subscriber_clock(peer, subscribed.clone());
            orphans.on_subscribe(peer, is_informed.then_some(origin(peer)));
            assert_eq!(orphans.is_unobtainable(&members, record), expected);
        }
    }
}
