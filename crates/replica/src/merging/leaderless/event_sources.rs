//! Chooses the replicas that send this node the keyspace events of partitions that it does not
//! store, and decides whether a source that is replaced has raised all of its share.

use trefoil_clock::{NodeId, RegionId, ShardId, Shards, SortedMap};

use crate::feed::notify::{Gap, OVERLAP_MS, SourceId};
use crate::merging::state::{Merger, Merging};
use crate::replica::Replica;

/// The time for listeners to reach their new sources, and for the error of a link's lag.
const SWITCH_MS: u64 = 1_000;

/// A reachable member.
struct Candidate {
    member: RegionId,
    node: NodeId,
    serves: Shards,
    /// The partitions that the placement assigns to it.
    assigned: Shards,
}

impl Merging {
    /// Whether this node may have yet to merge a write from before an overlap that ends now. The
    /// new source may have merged it before it was asked, so that nobody sends its event.
    #[must_use]
    pub fn lags_beyond_overlap(&self, wall_ms: u64) -> bool {
        self.lags(&self.merger(), wall_ms)
    }

    fn lags(&self, merger: &Merger, wall_ms: u64) -> bool {
        self.map().others().any(|peer| match self.link(peer).lag_ms(wall_ms) {
            // A state transfer holds up the peer's log.
            Some(ms) => ms + SWITCH_MS >= OVERLAP_MS || merger.rebalancer.is_transferring(peer),
            // A member that has just joined runs no writes.
            None => !self.served_by(peer).is_empty(),
        })
    }

    /// This node has dropped a partition, and raises no more of its events.
    pub(super) fn end_events(
        &self,
        replica: &Replica,
        merger: &Merger,
        partition: ShardId,
        wall_ms: u64,
    ) {
        replica.notifier.renew_source(SourceId::LOCAL, partition.into());
        if replica.notifier.classes() != 0 && self.lags(merger, wall_ms) {
            replica.notifier.report_gap(Gap::Raised);
        }
    }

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

impl Merger {
    /// Notes the partitions that this node serves but is no longer assigned.
    pub(super) fn set_surplus(&mut self, partitions: Shards, wall_ms: u64) {
        let (before, since_ms) = self.surplus;
        self.surplus = (partitions, if before.includes(partitions) { since_ms } else { wall_ms });
    }

    /// Whether listeners still rely on this node for the events of those partitions.
    pub(super) fn is_surplus_heard(&self, replica: &Replica, wall_ms: u64) -> bool {
        replica.notifier.classes() != 0 && wall_ms.abs_diff(self.surplus.1) < OVERLAP_MS
    }
}
