//! The partitions that each peer has announced.
//!
//! An announcement is a record in the common partition, so its dot shows which replicas know of it.
//! Progress reports repeat it.

use trefoil_clock::{Dot, RegionId, Shards, SortedMap, SortedSet, VersionVector};
use trefoil_store::crdt::{RegionProgress, ShardOwnership};

use crate::multi_leader::Members;

/// This node's knowledge of its peers' partition ownership.
#[derive(Default)]
pub struct PeerPartitions {
    pub(super) others: SortedMap<RegionId, Announced>,
    /// The records that any peer knows all replicas to have.
    pub acknowledged: VersionVector,
}

#[derive(Default)]
pub(super) struct Announced {
    pub(super) holdings: ShardOwnership,
    /// A replica with these records knows of the announcement; `None` before the first one.
    pub(super) since: Option<VersionVector>,
    /// It includes the partitions that `holdings` merges. `None` if an announcement may have been
    /// missed.
    may_serve: Option<Shards>,
    /// The partitions that the current link streams.
    pub(super) streams: Shards,
}

impl PeerPartitions {
    /// The peer announced its partitions after writing `since`. Returns false if that is outdated.
    pub fn on_announcement(
        &mut self,
        peer: RegionId,
        holdings: ShardOwnership,
        since: impl Iterator<Item = Dot>,
    ) -> bool {
        let other = self.others.entry(peer).or_default();
        let mut dots = VersionVector::default();
        since.for_each(|record| dots.advance(record));
        let known = other.since.get_or_insert_default();
        // A report waits until it is durable, so it can arrive after a newer announcement.
        let newest = |clock: &VersionVector| clock.ends().last().map(|end| (end.origin, end.stamp));
        if newest(&dots) < newest(known) {
            return false;
        }
        known.join(&dots);
        other.holdings = holdings;
        other.may_serve = other.may_serve.map(|may_serve| may_serve.with(holdings.merges()));
        true
    }

    /// An upper bound on the partitions that the peer may serve: those in its last durable report,
    /// which a crash can bring back, and those announced since.
    pub fn may_serve(&self, peer: RegionId) -> Shards {
        let Some(other) = self.others.get(&peer) else { return Shards::ALL };
        let may_serve = other.may_serve.unwrap_or(Shards::ALL);
        debug_assert!(may_serve.includes(other.holdings.merges()), "no lease overlooks a replica");
        may_serve
    }

    /// A state transfer advances the version vector from `own` to `clock`. Returns whether it may
    /// have skipped announcements.
    pub fn on_transfer(&mut self, clock: &VersionVector, own: &VersionVector) -> bool {
        let common = clock.within(Shards::COMMON);
        let unread: SortedSet<RegionId> =
            common.ends().filter(|end| !own.covers(*end)).map(|end| end.origin.region()).collect();
        let others = self.others.iter_mut().filter(|(peer, _)| unread.contains(peer));
        others.map(|(_, other)| other.may_serve = None).count() > 0
    }

    /// A report arrived. It `is_current` if it is durable, has seen this node's epoch, and covers
    /// all of the peer's announcements that have arrived.
    pub fn on_report(&mut self, peer: RegionId, report: &RegionProgress, is_current: bool) {
        let other = self.others.entry(peer).or_default();
        if is_current {
            other.may_serve = Some(report.holdings.merges().with(other.holdings.merges()));
        }
        self.acknowledged.join(&report.held);
    }

    pub(super) fn begin_epoch(&mut self) {
        self.others.values_mut().for_each(|other| other.may_serve = None);
    }

    /// The peer's log stream now covers `partitions`.
    pub fn on_stream(&mut self, peer: RegionId, partitions: Shards) {
        self.others.entry(peer).or_default().streams = partitions;
    }

    /// The peer's latest announcement.
    pub fn of(&self, peer: RegionId) -> Option<ShardOwnership> {
        self.others.get(&peer).filter(|other| other.since.is_some()).map(|other| other.holdings)
    }

    /// The active peers that serve all of `partitions`.
    pub(super) fn serving(
        &self,
        partitions: Shards,
        map: &Members,
    ) -> impl Iterator<Item = RegionId> {
        let serves = move |other: &Announced| other.holdings.serves.includes(partitions);
        let active = self.others.iter().filter(|(peer, _)| !map.is_gone(**peer));
        active.filter(move |(_, other)| serves(other)).map(|(peer, _)| *peer)
    }
}
