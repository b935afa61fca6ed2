//! Moves partitions to their assigned replicas under load, without a coordinator.
//!
//! A node imports a missing partition in three phases. It copies the state from a donor, waits
//! until all peers know of the import, and catches up through a read barrier. Then it serves the
//! partition. The old replica redirects its clients once all assigned replicas are known to serve
//! the partition, and drops it when they have all its records.
//!
//! Invariants: a node serves no partition in which it may lack acknowledged writes, and drops none
//! in which other replicas may lack them.

use trefoil_clock::{Dot, Origin, RegionId, ShardId, Shards, SortedMap, SortedSet, VersionVector};
use trefoil_store::crdt::ShardOwnership;

use super::hints::Hints;
use super::{Membership, PeerPartitions, majority};

/// The number of partitions imported at once.
const BATCH_MAX: usize = 4;

/// One node's partition imports and handovers.
#[derive(Default)]
pub struct Rebalancer {
    /// The peers' announcements.
    pub peers: PeerPartitions,
    hints: Hints,
    import: Option<Import>,
    /// The preferred donor for the next import.
    next_donor: Option<RegionId>,
    /// All members' epochs when the copy finished.
    epochs: Vec<Origin>,
    /// Peers from which a state transfer has partly arrived.
    transfers: SortedSet<RegionId>,
    /// Partitions whose clients are redirected, each with the records that the other replicas must
    /// have before it is dropped, once those are determined.
    leaving: SortedMap<ShardId, Option<VersionVector>>,
    /// The first records of recent epochs. A restarted node must relearn who serves each partition.
    epoch_starts: VersionVector,
    departures: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Import {
    /// Exactly these are announced as [`ShardOwnership::takes`].
    partitions: Shards,
    /// The record that announced the import, once it is logged.
    since: Option<Dot>,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Waiting for this donor to start.
    Requested(RegionId),
    /// Part of the donor's state has arrived.
    Copying(RegionId),
    /// Waiting until all peers know of the import and the replicas stream the partitions.
    Announcing,
    /// Waiting for responses to this read barrier.
    CatchingUp(u64),
}

/// The local state at a rebalancing tick.
pub struct RebalanceView<'v> {
    /// The current member table.
    pub members: &'v Membership,
    /// The partitions stored here.
    pub holdings: ShardOwnership,
    /// The keys of dropped partitions have all been deleted.
    pub is_clear: bool,
    /// The reachable peers.
    pub up: &'v SortedSet<RegionId>,
    /// The peers that need stand-ins; `None` unless quorums are sloppy.
    pub away: Option<&'v SortedSet<RegionId>>,
    /// Whether a peer has all of these records that it can still receive.
    pub has_caught_up: &'v dyn Fn(RegionId, &VersionVector) -> bool,
    /// The local version vector.
    pub clock: &'v VersionVector,
    /// The records that all replicas have.
    pub held: &'v VersionVector,
    /// The newest barrier that a peer has answered.
    pub answered: &'v dyn Fn(RegionId) -> u64,
}

/// The driver's next step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalanceAction {
    /// Log and adopt this ownership, then call [`Rebalancer::on_announced`].
    Announce(ShardOwnership),
    /// Pause commands, check [`Rebalancer::may_drop`] again, and drop the partition.
    Drop(ShardId),
    /// Request a majority read barrier, then call [`Rebalancer::on_barrier`].
    RequestBarrier(Shards),
}

impl Rebalancer {
    /// Starts a local epoch with `record`, which aborts any import.
    pub fn begin_epoch(&mut self, record: Dot) {
        self.import = None;
        self.peers.begin_epoch();
        self.on_epoch_start(record);
    }

    /// The barrier of [`RebalanceAction::RequestBarrier`] has this number.
    pub fn on_barrier(&mut self, barrier: u64) {
        debug_assert!(
            self.import.is_some_and(|it| it.phase == Phase::Announcing && it.since.is_some()),
            "an import's barrier follows its copy and its announcement"
        );
        self.import.iter_mut().for_each(|import| import.phase = Phase::CatchingUp(barrier));
    }

    /// A state transfer from `peer` completed.
    pub fn on_transfer_end(&mut self, peer: RegionId) {
        self.transfers.remove(&peer);
        let phases = [Phase::Requested(peer), Phase::Copying(peer)];
        let import = self.import.iter_mut().filter(|it| phases.contains(&it.phase));
        import.for_each(|import| import.phase = Phase::Announcing);
    }

    /// Part of a state transfer from `peer` was merged.
    pub fn on_transfer_part(&mut self, peer: RegionId) {
        self.transfers.insert(peer);
        let import = self.import.iter_mut().filter(|it| it.phase == Phase::Requested(peer));
        import.for_each(|import| import.phase = Phase::Copying(peer));
    }

    /// Whether a state transfer from `peer` has partly arrived.
    pub fn is_transferring(&self, peer: RegionId) -> bool {
        self.transfers.contains(&peer)
    }

    /// Aborts the import, and prefers `donor` for the next attempt.
    pub fn restart_import(&mut self, donor: RegionId) {
        self.import = None;
        self.next_donor = Some(donor);
    }

    /// A link closed. A partial copy can't resume, because the donor may drop metadata meanwhile.
    pub fn on_disconnect(&mut self, peer: RegionId) {
        self.peers.on_stream(peer, Shards::NONE);
        self.transfers.remove(&peer);
        self.import.take_if(|import| import.phase == Phase::Copying(peer));
    }

    /// This node's ownership was logged as `record`.
    pub fn on_announced(&mut self, record: Dot) {
        self.import.iter_mut().for_each(|import| _ = import.since.get_or_insert(record));
    }

    /// The partitions that are still stored here but whose clients are redirected.
    pub fn leaving(&self) -> Shards {
        self.leaving.keys().copied().collect()
    }

    /// A member started an epoch with `record`.
    pub fn on_epoch_start(&mut self, record: Dot) {
        self.epoch_starts.advance(record);
        self.hints.on_epoch_start();
    }

    /// Whether the records `held` by all replicas include the handover point and all local writes.
    /// The remaining replicas exchange their own later writes directly.
    pub fn may_drop(
        &self,
        partition: ShardId,
        held: &VersionVector,
        clock: &VersionVector,
        own: RegionId,
    ) -> bool {
        let clock = clock.within(partition.into());
        let mut written = clock.ends().filter(|end| end.origin.region() == own);
        let had = self.leaving.get(&partition).and_then(Option::as_ref);
        had.is_some_and(|had| held.includes(had)) && written.all(|end| held.covers(end))
    }

    /// A partition is no longer stored. All links must restart: if the partition came back, their
    /// streams would have a gap.
    pub fn on_departure(&mut self) {
        self.departures += 1;
        self.peers.others.values_mut().for_each(|other| other.streams = Shards::NONE);
    }

    /// The number of departures so far.
    pub fn departures(&self) -> u64 {
        self.departures
    }

    /// The partitions to subscribe to at `from`, and the part of them that is being imported.
    pub fn subscription(&self, from: RegionId, holdings: ShardOwnership) -> (Shards, Shards) {
        let hinted = holdings.keeps.without(self.hints.draining());
        let usual = holdings.serves.with(hinted).with(Shards::COMMON);
        let import = self.import.filter(|_| self.donor().is_none_or(|donor| donor == from));
        let takes = import.map_or(Shards::NONE, |import| import.partitions);
        (usual.with(takes), takes)
    }

    /// The peer that is copying partitions here. Its log stream pauses meanwhile.
    pub fn donor(&self) -> Option<RegionId> {
        match self.import?.phase {
            Phase::Requested(donor) | Phase::Copying(donor) => Some(donor),
            Phase::Announcing | Phase::CatchingUp(_) => None,
        }
    }

    /// Returns the next step, if any. Called several times a second.
    pub fn on_timeout(&mut self, view: &RebalanceView<'_>) -> Option<RebalanceAction> {
        let action = self.next_action(view);
        if let Some(RebalanceAction::Announce(next)) = action {
            let ShardOwnership { serves, takes, keeps } = next;
            debug_assert!(
                serves.among(takes).is_empty() && next.merges().among(keeps).is_empty(),
                "a partition is served, imported or hinted, and only one of these"
            );
            debug_assert!(
                serves.includes(view.holdings.serves),
                "only a handover drops a partition"
            );
            debug_assert!(view.holdings.merges().includes(serves), "a partition is imported first");
        }
        action
    }

    fn next_action(&mut self, view: &RebalanceView<'_>) -> Option<RebalanceAction> {
        let assigned = view.members.shards_of(view.members.own()).among(Shards::DATA);
        // A further change of the members can give a partition back before it is dropped.
        self.leaving.retain(|partition, _| !assigned.has(*partition));
        let keeps = self.hints.on_timeout(&self.peers, assigned, view);
        if keeps != view.holdings.keeps {
            return Some(RebalanceAction::Announce(ShardOwnership { keeps, ..view.holdings }));
        }
        // A restarted peer may have lost writes that only this import has. Only serving replicas
        // return such writes, so the import starts again.
        let common = view.clock.within(Shards::COMMON);
        let epochs: Vec<Origin> = common.ends().map(|end| end.origin).collect();
        match self.import.map(|import| import.phase) {
            Some(Phase::Announcing | Phase::CatchingUp(_)) if epochs != self.epochs => {
                self.import = None;
            }
            _ => self.epochs = epochs,
        }
        if self.import.is_some() {
            return self.advance_import(view);
        }
        if !view.holdings.takes.is_empty() {
            // Discard an aborted import.
            return Some(RebalanceAction::Announce(ShardOwnership {
                takes: Shards::NONE,
                ..view.holdings
            }));
        }
        let unassigned = view.holdings.serves.without(assigned);
        if let Some(change) =
            unassigned.iter().find_map(|partition| self.hand_over(partition, view))
        {
            return Some(change);
        }
        let missing = assigned.without(view.holdings.serves).without(keeps);
        let lost = self.lost(missing, view);
        if !lost.is_empty() {
            self.import = Some(Import { partitions: lost, since: None, phase: Phase::Announcing });
            return Some(RebalanceAction::Announce(ShardOwnership {
                takes: lost,
                ..view.holdings
            }));
        }
        self.start_import(missing, view)
    }

    fn start_import(
        &mut self,
        missing: Shards,
        view: &RebalanceView<'_>,
    ) -> Option<RebalanceAction> {
        // A new subscription would restart any state transfer in progress.
        let streams =
            |peer| self.peers.others.get(peer).is_some_and(|other| !other.streams.is_empty());
        if missing.is_empty()
            || !view.up.iter().all(streams)
            || !self.transfers.is_empty()
            || self.awaits_handover(view)
        {
            return None;
        }
        let have = |peer: &RegionId| self.peers.others[peer].holdings.serves.among(missing);
        let up = self.peers.others.keys().filter(|peer| view.up.contains(peer));
        let best = *up.max_by_key(|peer| have(peer).len()).filter(|_| view.is_clear)?;
        let next = self.next_donor.take().filter(|next| view.up.contains(next));
        let donor = next.filter(|next| !have(next).is_empty()).unwrap_or(best);
        let partitions: Shards = have(&donor).iter().take(BATCH_MAX).collect();
        if partitions.is_empty() {
            return None;
        }
        self.import = Some(Import { partitions, since: None, phase: Phase::Requested(donor) });
        Some(RebalanceAction::Announce(ShardOwnership { takes: partitions, ..view.holdings }))
    }

    /// Whether an old replica has yet to drop a partition imported here. Another copy would block
    /// that, and the partition's quorums stay enlarged until then.
    fn awaits_handover(&self, view: &RebalanceView<'_>) -> bool {
        let (map, own) = (view.members, view.members.own());
        view.holdings.serves.among(map.shards_of(own)).iter().any(|partition| {
            let serve = || self.peers.serving(partition.into(), map);
            let is_complete = map
                .replicas_of(partition)
                .all(|replica| replica == own || serve().any(|it| it == replica));
            is_complete && serve().any(|peer| !map.shards_of(peer).has(partition))
        })
    }

    /// The missing partitions whose replicas were all retired; they restart empty. A node drops a
    /// partition only after all peers know its successors, so no live replica is overlooked.
    fn lost(&self, missing: Shards, view: &RebalanceView<'_>) -> Shards {
        let is_known = |peer: RegionId| view.up.contains(&peer) && self.peers.of(peer).is_some();
        if !view.is_clear || !view.members.others().all(is_known) {
            return Shards::NONE;
        }
        let others = view.members.others().filter_map(|peer| self.peers.of(peer));
        others.fold(missing, |lost, other| lost.without(other.serves))
    }

    fn advance_import(&mut self, view: &RebalanceView<'_>) -> Option<RebalanceAction> {
        let Import { partitions, since, phase } = self.import?;
        debug_assert_eq!(partitions, view.holdings.takes, "an import is announced");
        match phase {
            Phase::Requested(donor) if !view.up.contains(&donor) => {
                self.import = None;
                None
            }
            Phase::Requested(_) | Phase::Copying(_) => None,
            Phase::Announcing => {
                let is_streaming = partitions.iter().all(|partition| {
                    let mut serve = self
                        .peers
                        .serving(partition.into(), view.members)
                        .filter(|it| view.up.contains(it));
                    serve.all(|peer| self.peers.others[&peer].streams.has(partition))
                });
                let is_known = since.is_some_and(|since| view.held.covers(since));
                (is_streaming && is_known).then_some(RebalanceAction::RequestBarrier(partitions))
            }
            Phase::CatchingUp(barrier) => {
                if !partitions.iter().all(|partition| self.is_answered(partition, barrier, view)) {
                    return None;
                }
                self.import = None;
                let serves = view.holdings.serves.with(partitions);
                let holdings = ShardOwnership { serves, takes: Shards::NONE, ..view.holdings };
                Some(RebalanceAction::Announce(holdings))
            }
        }
    }

    /// Whether an import or a handover is in progress.
    pub fn is_busy(&self) -> bool {
        self.import.is_some() || !self.leaving.is_empty()
    }

    /// Whether an import is waiting for a read barrier.
    pub fn awaits_barrier(&self) -> bool {
        self.import.is_some_and(|import| matches!(import.phase, Phase::CatchingUp(_)))
    }

    /// The number of partitions being imported, and the phase's name in INFO.
    pub fn import(&self) -> Option<(usize, &'static str)> {
        self.import.map(|Import { partitions, phase, .. }| match phase {
            Phase::Requested(_) | Phase::Copying(_) => (partitions.len(), "copying"),
            Phase::Announcing => (partitions.len(), "announcing"),
            Phase::CatchingUp(_) => (partitions.len(), "catching up"),
        })
    }

    fn is_answered(&self, partition: ShardId, barrier: u64, view: &RebalanceView<'_>) -> bool {
        let serve: Vec<RegionId> = self.peers.serving(partition.into(), view.members).collect();
        let answers = serve.iter().filter(|peer| (view.answered)(**peer) >= barrier).count();
        // A partition with too few replicas for a majority needs all of them.
        let is_all =
            answers == serve.len() && view.members.others().all(|it| self.peers.of(it).is_some());
        answers >= majority(view.members.copies().unwrap_or(0)) || is_all
    }

    /// Advances the handover of a partition that is no longer assigned here.
    fn hand_over(
        &mut self,
        partition: ShardId,
        view: &RebalanceView<'_>,
    ) -> Option<RebalanceAction> {
        let has_it = |replica: RegionId| {
            let other = self.peers.others.get(&replica);
            let serves = other.filter(|other| other.holdings.serves.has(partition));
            let since = serves.and_then(|other| other.since.as_ref());
            since.is_some_and(|since| view.held.includes(since))
        };
        let serves = |replica| self.peers.of(replica).is_some_and(|it| it.serves.has(partition));
        if !view.members.replicas_of(partition).all(serves) {
            self.leaving.remove(&partition);
            return None;
        }
        // Old replicas leave one at a time, and only once all writers know the new ones. Otherwise
        // later quorums might not intersect earlier ones.
        let own = view.members.own();
        let is_unassigned = |peer: &RegionId| !view.members.shards_of(*peer).has(partition);
        let is_next = !self
            .peers
            .serving(partition.into(), view.members)
            .any(|it| it < own && is_unassigned(&it));
        let mut epoch_starts =
            self.epoch_starts.ends().filter(|it| !view.members.is_gone(it.origin.region()));
        let is_known = epoch_starts.all(|it| view.held.covers(it));
        let Some(had) = self.leaving.get_mut(&partition) else {
            if view.members.replicas_of(partition).all(has_it) {
                self.leaving.insert(partition, None);
            }
            return None;
        };
        if had.is_none() || !is_next || !is_known {
            *had = (is_next && is_known).then(|| view.clock.within(partition.into()));
            return None;
        }
        let may_drop = self.may_drop(partition, view.held, view.clock, view.members.own());
        may_drop.then_some(RebalanceAction::Drop(partition))
    }

    /// The partition of [`RebalanceAction::Drop`] was dropped.
    pub fn on_dropped(&mut self, partition: ShardId) {
        let handover = self.leaving.remove(&partition).flatten();
        assert!(handover.is_some(), "a partition is dropped only at the end of its handover");
        self.on_departure();
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        let Some(Import { partitions, since, phase }) = self.import else { return };
        assert!(
            !partitions.is_empty() && Shards::DATA.includes(partitions),
            "imports move data partitions"
        );
        assert!(partitions.among(self.leaving()).is_empty(), "a partition moves in one direction");
        match phase {
            Phase::Copying(donor) => assert!(self.is_transferring(donor), "a copy has a transfer"),
            Phase::CatchingUp(_) => {
                assert!(since.is_some(), "the barrier follows the announcement");
            }
            Phase::Requested(_) | Phase::Announcing => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handover_ends_when_the_partition_is_assigned_here_again() {
        let names = ["a", "b", "c"].map(String::from);
        let holdings = ShardOwnership { serves: Shards::DATA, ..ShardOwnership::default() };
        let mut rebalancer = Rebalancer::default();
        for peer in [1, 2].map(RegionId) {
            rebalancer.peers.on_announcement(peer, holdings, std::iter::empty());
        }
        let mut leaving_with = |names: &[String]| {
            let members = Membership::new(names, 0, RegionId(0), Some(2));
            rebalancer.on_timeout(&RebalanceView {
                members: &members,
                holdings,
                is_clear: true,
                up: &members.others().collect(),
                away: None,
                has_caught_up: &|_, _| true,
                clock: &VersionVector::default(),
                held: &VersionVector::default(),
                answered: &|_| 0,
            });
            rebalancer.leaving()
        };
        assert_ne!(leaving_with(&names), Shards::NONE);
        assert_eq!(leaving_with(&names[..2]), Shards::NONE);
    }

    #[test]
    #[should_panic(expected = "only at the end of its handover")]
    fn a_drop_without_a_handover_is_noticed() {
        Rebalancer::default().on_dropped(ShardId(1));
    }
}
