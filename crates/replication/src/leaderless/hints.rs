//! Hinted handoff for sloppy quorums (DeCandia et al., "Dynamo", 2007).
//!
//! While a replica is away, the next node on the shard's preference list stands in. It keeps the
//! shard's records in its log without applying them, and relays them until the replicas have them.

use trefoil_clock::{RegionId, ShardId, Shards};

use super::{PeerShards, RebalanceView};

/// The shards for which this node should keep hints. A shard that has since been `assigned` here is
/// imported only after its hints are delivered, because hints lack the earlier data.
pub(super) fn hinted_shards(
    peers: &PeerShards,
    assigned: Shards,
    view: &RebalanceView<'_>,
) -> Shards {
    let others = Shards::DATA.without(view.holdings.merges());
    let own = view.members.own();
    let is_needed = |shard: &ShardId| {
        let is_away = |peer: &RegionId| view.away.is_some_and(|away| away.contains(peer));
        let others = || view.members.homes_of(*shard).filter(|replica| *replica != own);
        let is_kept = view.holdings.keeps.has(*shard);
        let is_assigned = assigned.has(*shard);
        if is_assigned || !others().any(|replica| is_away(&replica)) {
            let is_served = peers.serving((*shard).into(), view.members).next().is_some();
            let mut reachable = others().filter(|replica| !is_away(replica));
            return is_kept
                && (is_served || !is_assigned)
                && !reachable.all(|replica| (view.has_caught_up)(replica, *shard));
        }
        let reachable = view.members.order_of(*shard).filter(|peer| !is_away(peer));
        reachable.take(view.members.copies().unwrap_or(0)).any(|peer| peer == own)
    };
    others.iter().filter(is_needed).collect()
}
