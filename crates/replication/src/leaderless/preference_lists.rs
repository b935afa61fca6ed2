//! Assigns partitions to nodes through preference lists.
//!
//! Each partition orders all nodes and is stored on the first `n` active ones. A new node displaces
//! the most loaded replicas until it has its share, so a join or leave changes at most one replica
//! per partition. This resembles rendezvous hashing (Thaler and Ravishankar, 1998), but counts
//! loads instead of relying on chance. Replicas are spread over as many zones as the shares allow.
//!
//! Invariant: the result depends only on the ordered member list, so all nodes agree on it.

use trefoil_clock::{RegionId, SHARDS, ShardId, Shards, SortedSet};

/// The preference lists of all data partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreferenceLists {
    copies: usize,
    /// Each node's zone.
    zones: Vec<usize>,
    /// Each partition's preference list, starting with partition 1. It has every node once.
    orders: Vec<Vec<RegionId>>,
}

impl PreferenceLists {
    /// Places `copies` replicas of each partition on nodes in the given zones.
    pub fn new(zones: Vec<usize>, copies: usize) -> PreferenceLists {
        let nodes = zones.len() as u32;
        let mut lists =
            PreferenceLists { copies, zones, orders: vec![Vec::new(); SHARDS as usize] };
        (0..nodes).for_each(|node| lists.add(RegionId(node)));
        lists
    }

    /// The new node's number of partitions: an even share, capped by its zone's share.
    fn share(&self, new: RegionId) -> usize {
        let nodes: Vec<RegionId> = (0..=new.0).map(RegionId).collect();
        let zones = self.zones[..nodes.len()].iter().collect::<SortedSet<_>>().len();
        let of_zone = self.copies.div_ceil(zones) * self.orders.len();
        let of_all = self.copies * self.orders.len();
        (of_all / nodes.len()).min(of_zone / (self.zone_mates(new, &nodes) + 1))
    }

    /// Counts the `others` that share the node's zone.
    fn zone_mates<'n>(
        &self,
        node: RegionId,
        others: impl IntoIterator<Item = &'n RegionId>,
    ) -> usize {
        let zone = |node: &RegionId| self.zones[node.0 as usize];
        others.into_iter().filter(|other| **other != node && zone(other) == zone(&node)).count()
    }

    fn add(&mut self, new: RegionId) {
        let (nodes, copies) = (new.0 as usize + 1, self.copies);
        let mut load = vec![0; nodes];
        let replicas = self.orders.iter().flat_map(|order| order.iter().take(copies));
        replicas.for_each(|replica| load[replica.0 as usize] += 1);
        let share = if nodes > copies { self.share(new) } else { 0 };
        let mut left: Vec<usize> = (0..self.orders.len()).collect();
        for _ in 0..share {
            let heaviest = |at: usize| {
                let replicas = &self.orders[at][..copies.min(self.orders[at].len())];
                // The change in the partition's number of zones if this replica is displaced.
                let spreads = |replica: RegionId| {
                    let stays = |other: &&RegionId| **other != replica;
                    let is_new = self.zone_mates(new, replicas.iter().filter(stays)) == 0;
                    i32::from(is_new) - i32::from(self.zone_mates(replica, replicas) == 0)
                };
                let replicas = replicas.iter().enumerate();
                replicas
                    .map(|(place, replica)| (spreads(*replica), load[replica.0 as usize], place))
                    .max()
            };
            let places = left.iter().enumerate();
            let Some(((_, _, replica), at)) = places
                .map(|(at, &partition)| (heaviest(partition), at))
                .max()
                .and_then(|(heaviest, at)| Some((heaviest?, at)))
            else {
                break;
            };
            let order = &mut self.orders[left.swap_remove(at)];
            let displaced = order.remove(replica);
            load[displaced.0 as usize] -= 1;
            order.insert(0, new);
            order.insert(copies, displaced);
        }
        for at in left {
            let order = &mut self.orders[at];
            // Vary the position so that partitions have different stand-ins.
            let first = if nodes > copies { copies } else { 0 };
            order.insert(first + at % (order.len() - first + 1), new);
        }
        debug_assert!(
            self.orders.iter().all(|order| order.len() == nodes && order.contains(&new)),
            "a preference list has every node once"
        );
    }

    /// The replication factor.
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// The partition's active nodes in order of preference. Stand-ins from unused zones come first.
    pub fn order(
        &self,
        partition: ShardId,
        is_active: impl Fn(RegionId) -> bool,
    ) -> impl Iterator<Item = RegionId> {
        let order = partition.0.checked_sub(1).and_then(|at| self.orders.get(at as usize));
        let (replicas, spares) =
            order.map_or((&[][..], &[][..]), |order| order.split_at(self.copies.min(order.len())));
        let active =
            |nodes: &[RegionId]| nodes.iter().copied().filter(|it| is_active(*it)).collect();
        let (mut order, mut spares): (Vec<RegionId>, Vec<RegionId>) =
            (active(replicas), active(spares));
        while !spares.is_empty() {
            let is_in_new_zone = |spare: &RegionId| self.zone_mates(*spare, &order) == 0;
            let next = spares.iter().position(is_in_new_zone).unwrap_or(0);
            order.push(spares.remove(next));
        }
        order.into_iter()
    }

    /// The partitions assigned to `node`.
    pub fn of(&self, node: RegionId, is_active: impl Fn(RegionId) -> bool) -> Shards {
        let is_replica = |partition: &ShardId| {
            self.order(*partition, &is_active).take(self.copies).any(|replica| replica == node)
        };
        Shards::DATA.iter().filter(is_replica).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_zones(nodes: u32, copies: usize) -> PreferenceLists {
        PreferenceLists::new((0..nodes as usize).collect(), copies)
    }

    fn loads(lists: &PreferenceLists, nodes: u32, gone: Option<u32>) -> Vec<usize> {
        let is_active = |node: RegionId| Some(node.0) != gone;
        (0..nodes).map(|node| lists.of(RegionId(node), is_active).len()).collect()
    }

    #[test]
    fn each_node_carries_its_share() {
        for copies in 2..=4 {
            for nodes in copies as u32..=16 {
                let loads = loads(&without_zones(nodes, copies), nodes, None);
                let (least, most) = (loads.iter().min(), loads.iter().max());
                assert_eq!(loads.iter().sum::<usize>(), SHARDS as usize * copies);
                assert!(most <= least.map(|least| least + 2).as_ref(), "{copies} of {loads:?}");
            }
        }
    }

    #[test]
    fn a_new_node_takes_its_share_and_nothing_else_moves() {
        for nodes in 3..=12 {
            let [before, after] = [nodes, nodes + 1].map(|nodes| without_zones(nodes, 3));
            let mut lost = 0;
            for node in (0..nodes).map(RegionId) {
                let [before, after] = [&before, &after].map(|it| it.of(node, |_| true));
                assert!(before.includes(after), "{node:?} has got something");
                lost += before.without(after).len();
            }
            assert_eq!(lost, after.of(RegionId(nodes), |_| true).len());
            assert_eq!(lost, SHARDS as usize * 3 / (nodes as usize + 1));
        }
    }

    #[test]
    fn replicas_are_spread_over_zones() {
        for zones in [[0, 1, 2, 0, 1, 2], [0, 0, 1, 1, 2, 2]] {
            let lists = PreferenceLists::new(zones.to_vec(), 3);
            let spread = |gone: Option<u32>| {
                let is_spread = |partition: &ShardId| {
                    let order = lists.order(*partition, |node| Some(node.0) != gone);
                    let replicas = order.take(3).map(|replica| zones[replica.0 as usize]);
                    replicas.collect::<SortedSet<_>>().len() == 3
                };
                Shards::DATA.iter().filter(is_spread).count()
            };
            assert_eq!(spread(None), SHARDS as usize, "{zones:?}");
            assert_eq!(spread(Some(4)), SHARDS as usize, "{zones:?}, and one is gone");
            let loads = loads(&lists, 6, None);
            assert!(loads.iter().all(|load| (14..=18).contains(load)), "{zones:?} {loads:?}");
        }
    }

    #[test]
    fn a_retired_nodes_partitions_spread_over_the_others() {
        let lists = without_zones(6, 3);
        let before = loads(&lists, 6, None);
        for gone in 0..6 {
            let after = loads(&lists, 6, Some(gone));
            assert_eq!(after[gone as usize], 0);
            let gained = before.iter().zip(&after).filter(|(before, after)| after > before);
            assert!(gained.count() >= 4, "{before:?} {after:?} without {gone}");
            assert_eq!(after.iter().sum::<usize>(), SHARDS as usize * 3);
        }
    }
}
