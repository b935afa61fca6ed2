//! Causal stability: which writes every replica has, and which ones every replica knows that of.
//!
//! Each leader logs a progress report several times a second and sends it once it is durable. The
//! peers' reports form a matrix clock, whose minimum is the stable frontier.
//!
//! Invariant: after a restart or failover, a replica acknowledges nothing new until every peer has
//! seen its new epoch. Until then, a peer may still return records that the crash took from it.

use trefoil_clock::{Dot, MatrixClock, RegionId, Shards, SortedMap, SortedSet, VersionVector};
use trefoil_store::crdt::RegionProgress;

use super::{Members, mask_bit};

/// A replica that lacks records is reported as lagging once its newest one is this old.
const LAG_MS_MIN: u64 = 2_000;

/// One leader's view of all replicas' progress during one epoch.
#[derive(Default)]
pub struct Stability {
    /// The peers' latest reports, and the shards in which each peer counts. It has a row for each
    /// active peer, and a change of members never moves its frontiers back.
    pub matrix: MatrixClock,
    /// The first record of this epoch.
    epoch_start: Option<Dot>,
    /// Peers whose reports do not cover `epoch_start` yet.
    unaware: SortedSet<RegionId>,
    /// The records in each peer's latest report. Unlike `matrix`, this includes the shards to
    /// which this node does not subscribe.
    acked: SortedMap<RegionId, VersionVector>,
    /// The same with the records that a restarted peer has, but does not acknowledge yet.
    received: SortedMap<RegionId, VersionVector>,
    last_report: Option<RegionProgress>,
}

impl Stability {
    /// Continues from the frontiers that the previous epoch logged.
    #[must_use]
    pub fn new(previous: &RegionProgress, members: &Members) -> Stability {
        let matrix =
            MatrixClock::resuming(previous.held.clone(), previous.stable.clone(), members.others());
        Stability { matrix, unaware: members.others().collect(), ..Stability::default() }
    }

    /// The first record of this epoch was logged.
    pub fn on_epoch_start(&mut self, record: Dot) {
        assert!(self.epoch_start.is_none(), "each epoch collects its own reports");
        self.epoch_start = Some(record);
    }

    /// The members changed. The frontiers stand still until each new peer has reported.
    pub fn on_membership(&mut self, local: &VersionVector, members: &Members) {
        let before = cfg!(debug_assertions).then(|| self.matrix.clone());
        self.matrix.set_others(local, members.others());
        debug_assert!(
            before.is_none_or(|it| {
                self.matrix.held(local).includes(&it.held(local))
                    && self.matrix.stable(local).includes(&it.stable(local))
            }),
            "a change of members moves no frontier back"
        );
        self.unaware.retain(|peer| !members.is_gone(*peer));
        self.acked.retain(|peer, _| !members.is_gone(*peer));
        self.received.retain(|peer, _| !members.is_gone(*peer));
    }

    /// A durable report arrived on a link subscribed to `shards`. In other shards, records that
    /// precede the report may still be missing.
    pub fn on_report(&mut self, peer: RegionId, shards: Shards, report: &RegionProgress) {
        if self.covers_epoch_start(&report.clock) {
            self.unaware.remove(&peer);
            self.acked.entry(peer).or_default().clone_from(&report.acked);
            self.received.entry(peer).or_default().clone_from(&report.clock);
            self.matrix.on_acked(peer, &report.acked.within(shards));
            self.matrix.on_held(peer, &report.held.within(shards));
        }
    }

    /// Advances the `local` frontiers. Returns the report to log, unless nothing has changed.
    /// While `holds_back`, no further record becomes stable on any replica.
    pub fn on_timeout(
        &mut self,
        mut local: RegionProgress,
        holds_back: bool,
    ) -> Option<RegionProgress> {
        if self.may_acknowledge() {
            local.acked.join(&local.clock);
        }
        if !holds_back {
            local.held.join(&self.matrix.held(&local.clock));
            local.stable.join(&self.matrix.stable(&local.clock));
        }
        (self.last_report.as_ref() != Some(&local)).then(|| self.last_report.insert(local).clone())
    }

    /// Has the next report logged even if nothing has changed.
    pub fn repeat_report(&mut self) {
        self.last_report = None;
    }

    /// Whether a replica with this version vector has seen the current epoch.
    #[must_use]
    pub fn covers_epoch_start(&self, clock: &VersionVector) -> bool {
        self.epoch_start.is_some_and(|start| clock.covers(start))
    }

    /// Whether all peers have seen the current epoch.
    #[must_use]
    pub fn may_acknowledge(&self) -> bool {
        self.unaware.is_empty()
    }

    /// Whether `peer` has reported that it stores a record durably.
    #[must_use]
    pub fn has_received(&self, peer: RegionId, record: Dot) -> bool {
        self.received.get(&peer).is_some_and(|clock| clock.covers(record))
    }

    /// The part of `clock` that all peers but the `absent` ones have reported as stored. It needs
    /// no acknowledgement, which a peer that restarts during an outage withholds until the end.
    #[must_use]
    pub fn received_by_all_but(
        &self,
        members: &Members,
        absent: &[RegionId],
        mut clock: VersionVector,
    ) -> VersionVector {
        let (rows, nothing) = (members.others().zip(self.matrix.rows()), VersionVector::default());
        if !self.has_rows_of(members) {
            return nothing;
        }
        for (peer, (_, shards)) in rows.filter(|(peer, _)| !absent.contains(peer)) {
            clock.meet(self.received.get(&peer).unwrap_or(&nothing), shards);
        }
        clock
    }

    /// Whether `peer` has every record in `local` that it can still receive. It can't receive more
    /// from a retired writer, or from an epoch whose successor all replicas have `acknowledged`.
    #[must_use]
    pub fn has_caught_up(
        &self,
        peer: RegionId,
        members: &Members,
        local: &VersionVector,
        acknowledged: &VersionVector,
    ) -> bool {
        let Some(theirs) = self.matrix.acked_by(peer) else { return false };
        let is_abandoned = |dot: Dot| {
            if members.is_gone(dot.origin.region()) {
                return self.covers_epoch_start(theirs);
            }
            let is_successor = |end: Dot| {
                end.origin.region() == dot.origin.region()
                    && end.origin.epoch() > dot.origin.epoch()
            };
            !acknowledged.covers(dot) && acknowledged.ends().any(is_successor)
        };
        let is_acked = |dot| self.acked.get(&peer).is_some_and(|acked| acked.covers(dot));
        local.ends().all(|end| theirs.covers(end) || is_acked(end) || is_abandoned(end))
    }

    /// Returns a bit for each peer that has not acknowledged `local` records for a while.
    #[must_use]
    pub fn lagging(&self, members: &Members, local: &VersionVector, wall_ms: u64) -> u64 {
        debug_assert!(self.has_rows_of(members), "the frontiers wait for exactly the active peers");
        members.others().zip(self.matrix.rows()).fold(0, |mask, (peer, (theirs, shards))| {
            let is_late = |end: Dot| {
                !theirs.covers(end) && theirs.end(end.origin).millis() + LAG_MS_MIN < wall_ms
            };
            if local.within(shards).ends().any(is_late) { mask | mask_bit(peer) } else { mask }
        })
    }

    fn has_rows_of(&self, members: &Members) -> bool {
        self.matrix.rows().count() == members.others().count()
            && members.others().all(|peer| self.matrix.acked_by(peer).is_some())
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        for peer in &self.unaware {
            let counted = self.matrix.acked_by(*peer).map(|clock| clock.ends().len());
            assert_eq!(counted, Some(0), "reports from before this epoch are not counted");
        }
        assert!(
            self.last_report.is_none() || self.epoch_start.is_some(),
            "reports follow the epoch start"
        );
    }
}
