//! Which nodes have which shards, where not each has all.
//!
//! Every shard has all nodes in an order of its own, and lies on the first ones that are there. A new node takes the place of those that
//! carry the most, in as many orders as make it carry its share; they come next there. So whoever comes or goes changes one place of a
//! shard, at most, and takes no more than its share: what rendezvous hashing does (Thaler and Ravishankar, 1998), with loads that are
//! counted instead of drawn.
//!
//! Replicas of a shard lie in as many zones as their shares allow: a zone with one node has no more than that can carry.
//!
//! Invariant: it follows from the list of nodes alone, which all have in the same order.

use std::collections::BTreeSet;

use trefoil_clock::{RegionId, SHARDS, ShardId, Shards};

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    copies: usize,
    /// Of each node; who is in none has one of its own.
    zones: Vec<usize>,
    /// Of each shard, from number 1 on.
    orders: Vec<Vec<RegionId>>,
}

impl Placement {
    /// Of nodes in these zones, each shard on so many of them.
    pub fn new(zones: Vec<usize>, copies: usize) -> Placement {
        let nodes = zones.len() as u32;
        let mut placement = Placement { copies, zones, orders: vec![Vec::new(); SHARDS as usize] };
        (0..nodes).for_each(|node| placement.add(RegionId(node)));
        placement
    }

    /// How many shards a node is to carry once it comes: as many as others, but its zone has no shard more often than it must.
    fn share(&self, new: RegionId) -> usize {
        let nodes: Vec<RegionId> = (0..=new.0).map(RegionId).collect();
        let zones = self.zones[..nodes.len()].iter().collect::<BTreeSet<_>>().len();
        let of_zone = self.copies.div_ceil(zones) * self.orders.len();
        let of_all = self.copies * self.orders.len();
        (of_all / nodes.len()).min(of_zone / (self.beside(new, &nodes) + 1))
    }

    /// How many of some nodes are in the zone of this one.
    fn beside<'n>(&self, node: RegionId, others: impl IntoIterator<Item = &'n RegionId>) -> usize {
        let zone = |node: &RegionId| self.zones[node.0 as usize];
        others.into_iter().filter(|other| **other != node && zone(other) == zone(&node)).count()
    }

    fn add(&mut self, new: RegionId) {
        let (nodes, copies) = (new.0 as usize + 1, self.copies);
        let mut load = vec![0; nodes];
        let homes = self.orders.iter().flat_map(|order| order.iter().take(copies));
        homes.for_each(|home| load[home.0 as usize] += 1);
        let share = if nodes > copies { self.share(new) } else { 0 };
        let mut left: Vec<usize> = (0..self.orders.len()).collect();
        for _ in 0..share {
            let heaviest = |at: usize| {
                let homes = &self.orders[at][..copies.min(self.orders[at].len())];
                // Who leaves makes room for a zone if others of his own stay.
                let spreads = |home: RegionId| {
                    let stays = |other: &&RegionId| **other != home;
                    let is_new = self.beside(new, homes.iter().filter(stays)) == 0;
                    i32::from(is_new) - i32::from(self.beside(home, homes) == 0)
                };
                let homes = homes.iter().enumerate();
                homes.map(|(place, home)| (spreads(*home), load[home.0 as usize], place)).max()
            };
            let places = left.iter().enumerate();
            let Some(((_, _, home), at)) = places
                .map(|(at, &shard)| (heaviest(shard), at))
                .max()
                .and_then(|(heaviest, at)| Some((heaviest?, at)))
            else {
                break;
            };
            let order = &mut self.orders[left.swap_remove(at)];
            let behind = order.remove(home);
            load[behind.0 as usize] -= 1;
            order.insert(0, new);
            order.insert(copies, behind);
        }
        for at in left {
            let order = &mut self.orders[at];
            // Who comes in place of others is not the same one everywhere.
            let first = if nodes > copies { copies } else { 0 };
            order.insert(first + at % (order.len() - first + 1), new);
        }
    }

    /// So many nodes have a shard, if there are as many.
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// The nodes of a shard that are there, in its order: it lies on the first ones. Who takes the place of one that is gone is of
    /// another zone than those that are left, if anybody is.
    pub fn order(
        &self,
        shard: ShardId,
        is_there: impl Fn(RegionId) -> bool,
    ) -> impl Iterator<Item = RegionId> {
        let order = shard.0.checked_sub(1).and_then(|at| self.orders.get(at as usize));
        let (homes, spares) =
            order.map_or((&[][..], &[][..]), |order| order.split_at(self.copies.min(order.len())));
        let there = |nodes: &[RegionId]| nodes.iter().copied().filter(|it| is_there(*it)).collect();
        let (mut order, mut spares): (Vec<RegionId>, Vec<RegionId>) = (there(homes), there(spares));
        while !spares.is_empty() {
            let is_apart = |spare: &RegionId| self.beside(*spare, &order) == 0;
            let next = spares.iter().position(is_apart).unwrap_or(0);
            order.push(spares.remove(next));
        }
        order.into_iter()
    }

    /// What lies on a node.
    pub fn of(&self, node: RegionId, is_there: impl Fn(RegionId) -> bool) -> Shards {
        let is_home = |shard: &ShardId| {
            self.order(*shard, &is_there).take(self.copies).any(|home| home == node)
        };
        Shards::DATA.iter().filter(is_home).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without_zones(nodes: u32, copies: usize) -> Placement {
        Placement::new((0..nodes as usize).collect(), copies)
    }

    fn loads(placement: &Placement, nodes: u32, gone: Option<u32>) -> Vec<usize> {
        let is_there = |node: RegionId| Some(node.0) != gone;
        (0..nodes).map(|node| placement.of(RegionId(node), is_there).len()).collect()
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
    fn who_comes_takes_its_share_and_nothing_else_moves() {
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
        // One after the other, or zone by zone.
        for zones in [[0, 1, 2, 0, 1, 2], [0, 0, 1, 1, 2, 2]] {
            let placement = Placement::new(zones.to_vec(), 3);
            let spread = |gone: Option<u32>| {
                let is_spread = |shard: &ShardId| {
                    let order = placement.order(*shard, |node| Some(node.0) != gone);
                    let homes = order.take(3).map(|home| zones[home.0 as usize]);
                    homes.collect::<BTreeSet<_>>().len() == 3
                };
                Shards::DATA.iter().filter(is_spread).count()
            };
            assert_eq!(spread(None), SHARDS as usize, "{zones:?}");
            assert_eq!(spread(Some(4)), SHARDS as usize, "{zones:?}, and one is gone");
            let loads = loads(&placement, 6, None);
            assert!(loads.iter().all(|load| (14..=18).contains(load)), "{zones:?} {loads:?}");
        }
    }

    #[test]
    fn who_goes_is_replaced_by_all_others() {
        let placement = without_zones(6, 3);
        let before = loads(&placement, 6, None);
        for gone in 0..6 {
            let after = loads(&placement, 6, Some(gone));
            assert_eq!(after[gone as usize], 0);
            let gained = before.iter().zip(&after).filter(|(before, after)| after > before);
            assert!(gained.count() >= 4, "{before:?} {after:?} without {gone}");
            assert_eq!(after.iter().sum::<usize>(), SHARDS as usize * 3);
        }
    }
}
