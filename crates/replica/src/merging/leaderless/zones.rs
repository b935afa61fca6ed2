//! Says when zone-local quorums leave ordered commands to the primaries, and which replicas then
//! exchange their zone's writes with the others (ADR 90).

use trefoil_clock::{NodeId, RegionId, ShardId, Shards};
use trefoil_replication::leaderless::{LOCAL, QUORUM, Quorums};

use crate::merging::state::Merging;
use crate::replica::Replica;

/// The reachable replicas that run this zone's plain commands on some partition.
#[derive(PartialEq, Eq, Debug)]
pub struct ZoneGroup {
    /// The replicas, possibly including this node.
    pub nodes: Vec<NodeId>,
    /// Any so many of them include a member of each quorum that those commands can have.
    pub needed: usize,
}

impl Merging {
    /// The read and write quorums of an ordered command whose session has zone-local ones.
    #[must_use]
    pub fn majorities(&self) -> Quorums {
        let size = self.quorum.size(QUORUM);
        Quorums { reads: size, writes: size }
    }

    /// Whether the ordered commands of a session with these quorums use majorities of all replicas
    /// instead. One of the quorums is zone-local, and the other is that too or a majority.
    #[inline]
    #[must_use]
    pub fn orders_across_zones(&self, replica: &Replica, quorums: Quorums) -> bool {
        let overlaps = |size| size == LOCAL || self.is_majority(size);
        quorums.are_local()
            && overlaps(quorums.reads)
            && overlaps(quorums.writes)
            && replica.topology().is_leaderless()
            && self.serializes(replica, self.majorities())
    }

    /// The groups of all partitions, without duplicates.
    #[must_use]
    pub fn zone_groups(&self) -> Vec<ZoneGroup> {
        let (map, mut groups) = (self.map(), Vec::new());
        let is_up = |member: &RegionId| *member == map.own() || self.link(*member).is_up;
        let node_of = |member| Some((member, self.endpoint(member)?.node));
        let up = Vec::from_iter(
            map.all().filter(|it| !map.is_gone(*it)).filter(is_up).filter_map(node_of),
        );
        let partitions = if map.copies().is_some() { Shards::DATA } else { Shards::COMMON };
        for partition in partitions.iter() {
            let group = self.zone_group(partition, &up);
            if !groups.contains(&group) {
                groups.push(group);
            }
        }
        groups
    }

    fn zone_group(&self, partition: ShardId, up: &[(RegionId, NodeId)]) -> ZoneGroup {
        let map = self.map();
        let serves = |member| match member == map.own() {
            true => self.quorum.served().has(partition),
            false => self.quorum.served_by(member).has(partition),
        };
        let replicas = || up.iter().filter(|(member, _)| serves(*member));
        let near = Vec::from_iter(replicas().filter(|it| map.is_near(it.0)).map(|it| it.1));
        if near.is_empty() {
            // Plain commands then go to any other zone, and use its quorum.
            let nodes = Vec::from_iter(replicas().map(|it| it.1));
            return ZoneGroup { needed: nodes.len(), nodes };
        }
        // A replica that has been down since this node's start has not announced its partitions.
        let stores = |member: &RegionId| serves(*member) || map.shards_of(*member).has(partition);
        let in_zone = map.all().filter(|it| !map.is_gone(*it) && map.is_near(*it)).filter(stores);
        // Half of a zone's replicas intersect each of its majorities.
        ZoneGroup { needed: in_zone.count().div_ceil(2).min(near.len()), nodes: near }
    }
}
