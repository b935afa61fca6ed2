//! Chooses the replicas that send this node the keyspace events of partitions that it does not
//! store.

use trefoil_clock::{NodeId, RegionId, Shards, SortedMap};

use crate::merging::state::Merging;

/// A reachable member.
struct Candidate {
    member: RegionId,
    node: NodeId,
    serves: Shards,
    /// The partitions that the placement assigns to it.
    assigned: Shards,
}

impl Merging {
    /// The partitions to ask of each node. A partition has one source, which serves it and will
    /// keep it. While there is no such replica, all that are handing it over or taking it are
    /// asked.
    ///
    /// `current` returns the partitions that a node is asked for now, or `None` to avoid that node.
    pub fn event_sources(
        &self,
        current: impl Fn(NodeId) -> Option<Shards>,
    ) -> SortedMap<NodeId, Shards> {
        let (map, mut sources) = (self.map(), SortedMap::new());
        if map.copies().is_none() {
            return sources;
        }
        let candidate = |member| {
            let node = self.endpoint(member)?.node;
            let (serves, assigned) = (self.served_by(member), map.shards_of(member));
            let is_usable = self.link(member).is_up && current(node).is_some();
            is_usable.then_some(Candidate { member, node, serves, assigned })
        };
        let candidates: Vec<Candidate> = map.others().filter_map(candidate).collect();
        let kept = self.served_by(map.own()).among(map.shards_of(map.own()));
        for partition in Shards::DATA.without(kept).iter() {
            let rank = |it: &&Candidate| {
                let is_current =
                    current(it.node).is_some_and(|partitions| partitions.has(partition));
                let distance = it.member.0.wrapping_sub(map.own().0);
                (self.quorum.is_stalled(it.member), !is_current, !map.is_near(it.member), distance)
            };
            let staying =
                candidates.iter().filter(|it| it.serves.among(it.assigned).has(partition));
            let best = staying.min_by_key(rank);
            let is_source = |it: &&Candidate| match best {
                Some(best) => best.node == it.node,
                None => it.serves.with(it.assigned).has(partition),
            };
            for source in candidates.iter().filter(is_source) {
                let partitions = sources.entry(source.node).or_insert(Shards::NONE);
                *partitions = partitions.with(partition.into());
            }
        }
        sources
    }
}
