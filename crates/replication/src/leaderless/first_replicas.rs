//! Chooses the first replica of each partition: the one that cluster clients and other nodes send
//! its commands to.
//!
//! A placement balances the stored data, but may put one node at the head of half the preference
//! lists. This evens that out along cost-reducing paths, which gives an optimal semi-matching
//! (Harvey, Ladner, Lovász and Tamir, "Semi-matchings for Bipartite Graphs and Load Balancing",
//! 2003).
//!
//! Invariant: the result depends only on the placement, so all nodes agree on it.

use std::collections::VecDeque;

use trefoil_clock::{RegionId, SortedMap};

/// Picks one of each partition's `replicas`, the first if that keeps the balance.
pub(super) fn balance(replicas: &[Vec<RegionId>]) -> Vec<Option<RegionId>> {
    let mut firsts: Vec<_> = replicas.iter().map(|it| it.first().copied()).collect();
    while let Some(moves) = firsts.iter().find_map(|node| relieve((*node)?, replicas, &firsts)) {
        moves.into_iter().for_each(|(partition, to)| firsts[partition] = Some(to));
    }
    firsts
}

/// The fewest moves of partitions that pass one unit of load from `node` to a node with at least
/// two fewer.
fn relieve(
    node: RegionId,
    replicas: &[Vec<RegionId>],
    firsts: &[Option<RegionId>],
) -> Option<Vec<(usize, RegionId)>> {
    let led_by = |node| (0..firsts.len()).filter(move |at| firsts[*at] == Some(node));
    let load = led_by(node).count();
    let mut paths = SortedMap::from_iter([(node, Vec::new())]);
    let mut queue = VecDeque::from([node]);
    while let Some(from) = queue.pop_front() {
        for (partition, &to) in
            led_by(from).flat_map(|at| replicas[at].iter().map(move |it| (at, it)))
        {
            if paths.contains_key(&to) {
                continue;
            }
            let path = [&paths[&from][..], &[(partition, to)]].concat();
            if led_by(to).count() + 2 <= load {
                return Some(path);
            }
            paths.insert(to, path);
            queue.push_back(to);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{SHARDS, Shards};

    use crate::leaderless::Membership;
    use crate::multi_leader::Members;

    use super::*;

    #[test]
    fn each_node_is_first_for_its_share_of_the_partitions() {
        let names = |nodes| (0..nodes).map(|it| format!("n{it}")).collect::<Vec<_>>();
        let listed = (3..=24).map(|nodes| Membership::new(&names(nodes), 0, RegionId(0), Some(3)));
        // The founder of a cluster heads every list until a fourth node joins.
        let lists = vec![[0, 1, 2].map(RegionId).to_vec(); SHARDS as usize];
        let joined =
            Membership::assigned(&names(3), Members::new(RegionId(0), 3, 0), Some((3, lists)));
        for table in listed.chain([joined]) {
            let share = SHARDS as usize / table.all().count();
            for node in table.all() {
                let led: Shards = Shards::DATA
                    .iter()
                    .filter(|it| table.first_replica(*it) == Some(node))
                    .collect();
                assert!(table.shards_of(node).includes(led));
                assert!((share..=share + 1).contains(&led.len()), "{led:?} for a share of {share}");
            }
        }
    }
}
