//! Hinted handoff for sloppy quorums (DeCandia et al., "Dynamo", 2007).
//!
//! While a replica is away, the next node on the partition's preference list stands in. It keeps
//! the partition's records in its log without applying them, and relays them until the replicas
//! have them.
//!
//! The replicas' reports lag, so under steady writes they never cover a stand-in's newest hints.
//! The stand-in therefore stops receiving the partition once the replicas have nearly caught up.
//! Writers then no longer count it in their quorums, and the reports overtake its last hint.
//!
//! Invariant: a handoff ends only when the reachable replicas have every hint, because each one may
//! have counted towards a write quorum.

use trefoil_clock::{RegionId, ShardId, Shards, SortedMap, VersionVector};

use super::{PeerPartitions, RebalanceView};

/// The handoffs of the partitions for which this node no longer has to stand in.
#[derive(Default)]
pub(super) struct Hints {
    handoffs: SortedMap<ShardId, Handoff>,
}

enum Handoff {
    /// The replicas lack some of these records, which were here when the handoff began.
    CatchingUp(VersionVector),
    /// This node accepts no more hints.
    Draining,
}

impl Hints {
    /// Returns the partitions for which this node should keep hints. A partition that has since
    /// been `assigned` here is imported only after its hints are delivered, because hints lack the
    /// earlier data.
    pub(super) fn on_timeout(
        &mut self,
        peers: &PeerPartitions,
        assigned: Shards,
        view: &RebalanceView<'_>,
    ) -> Shards {
        let (members, own) = (view.members, view.members.own());
        let is_away = |peer: &RegionId| view.away.is_some_and(|away| away.contains(peer));
        let mut earlier = std::mem::take(&mut self.handoffs);
        let is_needed = |partition: &ShardId| {
            let others = || members.replicas_of(*partition).filter(|replica| *replica != own);
            let is_assigned = assigned.has(*partition);
            if !is_assigned && others().any(|replica| is_away(&replica)) {
                let reachable = members.order_of(*partition).filter(|peer| !is_away(peer));
                return reachable.take(members.copies().unwrap_or(0)).any(|peer| peer == own);
            }
            let is_served = || peers.serving((*partition).into(), members).next().is_some();
            if !view.holdings.keeps.has(*partition) || (is_assigned && !is_served()) {
                return false;
            }
            let are_delivered = |records: &VersionVector| {
                let mut reachable = others().filter(|replica| !is_away(replica));
                reachable.all(|replica| (view.has_caught_up)(replica, records))
            };
            let hints = view.clock.within((*partition).into());
            if are_delivered(&hints) {
                return false;
            }
            let handoff = match earlier.remove(partition) {
                None => Handoff::CatchingUp(hints),
                Some(Handoff::CatchingUp(records)) if are_delivered(&records) => Handoff::Draining,
                Some(handoff) => handoff,
            };
            self.handoffs.insert(*partition, handoff);
            true
        };
        Shards::DATA.without(view.holdings.merges()).iter().filter(is_needed).collect()
    }

    /// The partitions whose hints are still kept, but whose new records are not received.
    pub(super) fn draining(&self) -> Shards {
        let draining = self.handoffs.iter().filter(|(_, it)| matches!(it, Handoff::Draining));
        draining.map(|(partition, _)| *partition).collect()
    }

    /// A member has restarted, and may have lost writes that the replicas will now never accept.
    /// Only a subscriber of the partition can tell, so the handoffs start again.
    pub(super) fn on_epoch_start(&mut self) {
        self.handoffs.clear();
    }
}

#[cfg(test)]
mod tests {

    use trefoil_clock::{Dot, Epoch, Hlc, Origin, SortedSet};
    use trefoil_store::crdt::ShardOwnership;

    use super::super::{Membership, RebalanceAction, Rebalancer};
    use super::*;

    /// The only node that can stand in for one partition of three nodes with `n` 2.
    struct StandIn {
        members: Membership,
        partition: ShardId,
        rebalancer: Rebalancer,
        holdings: ShardOwnership,
        away: SortedSet<RegionId>,
    }

    impl StandIn {
        /// The partition's replicas have just become reachable again.
        fn after_an_outage() -> StandIn {
            let names = ["a", "b", "c"].map(String::from);
            let members = Membership::new(&names, 0, RegionId(0), Some(2));
            let serves = members.shards_of(RegionId(0)).among(Shards::DATA);
            let partition =
                Shards::DATA.without(serves).iter().next().expect("a partition elsewhere");
            let holdings = ShardOwnership { serves, ..ShardOwnership::default() };
            let (rebalancer, away) = (Rebalancer::default(), [RegionId(2)].into());
            let mut node = StandIn { members, partition, rebalancer, holdings, away };
            assert_eq!(node.tick(5, 0), RECEIVES);
            node.away.clear();
            node
        }

        fn dot(&self, stamp: u64) -> Dot {
            let origin = Origin::of_region(RegionId(1), Epoch(1)).in_shard(self.partition);
            Dot { stamp: Hlc(stamp), origin }
        }

        /// Runs the timer with hints up to `kept`, of which the replicas have reported `delivered`.
        /// Returns whether the partition is kept and whether it is subscribed.
        fn tick(&mut self, kept: u64, delivered: u64) -> (bool, bool) {
            let mut clock = VersionVector::default();
            clock.advance(self.dot(kept));
            let action = self.rebalancer.on_timeout(&RebalanceView {
                members: &self.members,
                holdings: self.holdings,
                is_clear: true,
                up: &self.members.others().filter(|peer| !self.away.contains(peer)).collect(),
                away: Some(&self.away),
                has_caught_up: &|_, records| records.ends().all(|end| end.stamp.0 <= delivered),
                clock: &clock,
                held: &VersionVector::default(),
                answered: &|_| 0,
            });
            if let Some(RebalanceAction::Announce(holdings)) = action {
                self.holdings = holdings;
            }
            let (subscribed, _) = self.rebalancer.subscription(RegionId(1), self.holdings);
            (self.holdings.keeps.has(self.partition), subscribed.has(self.partition))
        }
    }

    const RECEIVES: (bool, bool) = (true, true);
    const DRAINS: (bool, bool) = (true, false);
    const RELEASED: (bool, bool) = (false, false);

    #[test]
    fn hints_drain_although_the_replicas_always_lag() {
        let mut node = StandIn::after_an_outage();
        assert_eq!(node.tick(10, 0), RECEIVES);
        assert_eq!(node.tick(20, 9), RECEIVES, "the replicas are still catching up");
        assert_eq!(node.tick(30, 10), DRAINS);
        assert_eq!(node.tick(31, 30), DRAINS, "a hint that was under way counts too");
        assert_eq!(node.tick(31, 31), RELEASED);
    }

    #[test]
    fn an_idle_partition_is_released_in_one_step() {
        let mut node = StandIn::after_an_outage();
        assert_eq!([node.tick(10, 0), node.tick(10, 10)], [RECEIVES, RELEASED]);
    }

    #[test]
    fn an_outage_or_a_restart_starts_the_handoff_again() {
        let mut node = StandIn::after_an_outage();
        assert_eq!([node.tick(10, 0), node.tick(20, 10)], [RECEIVES, DRAINS]);
        node.away.insert(RegionId(1));
        assert_eq!(node.tick(20, 10), RECEIVES);
        node.away.clear();
        assert_eq!([node.tick(30, 20), node.tick(40, 30)], [RECEIVES, DRAINS]);
        node.rebalancer.on_epoch_start(node.dot(41));
        assert_eq!([node.tick(40, 30), node.tick(50, 40)], [RECEIVES, DRAINS]);
    }
}
