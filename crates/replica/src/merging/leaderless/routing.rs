//! Chooses the replicas that run a command whose partitions this node does not serve.

use std::sync::Arc;

use trefoil_clock::{NodeId, RegionId, Shards};

use crate::merging::state::{Endpoint, Merging};
use crate::sync::lock;

/// Why no single node can run a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoRoute {
    /// No node serves all of its partitions.
    Scattered,
    /// The nodes that serve them are down.
    Unreachable,
}

impl Merging {
    /// Records the client address of a peer or of this node.
    pub fn set_endpoint(&self, peer: RegionId, endpoint: Endpoint) {
        lock(&self.endpoints).insert(peer, Arc::new(endpoint));
    }

    /// The reachable nodes that commands may be forwarded to. Empty unless the data is partitioned.
    #[must_use]
    pub fn forwarding_targets(&self) -> Vec<Arc<Endpoint>> {
        if self.map().copies().is_none() {
            return Vec::new();
        }
        self.reachable_peers()
    }

    /// The peer addresses of the member that `node` belongs to. Those on its own host come first,
    /// because the others may include a former leader that does not respond.
    #[must_use]
    pub fn peer_addresses(&self, node: NodeId) -> Vec<(String, u16)> {
        let endpoints = lock(&self.endpoints);
        let members = endpoints.iter().filter(|(_, endpoint)| endpoint.node == node);
        members
            .flat_map(|(member, endpoint)| {
                let mut addresses = self.map().nodes(*member).to_vec();
                addresses.sort_by_key(|(host, _)| *host != endpoint.host);
                addresses
            })
            .collect()
    }

    /// The other members whose replication links are up.
    #[must_use]
    pub fn reachable_peers(&self) -> Vec<Arc<Endpoint>> {
        let endpoints = lock(&self.endpoints).clone();
        let up = self.map().others().filter(|peer| self.link(*peer).is_up);
        up.filter_map(|peer| endpoints.get(&peer).cloned()).collect()
    }

    /// Divides `partitions` among few nodes, preferring this zone. `None` if a partition is
    /// unreachable. The member `avoided` is a last resort, like a stalled one.
    pub fn spread(
        &self,
        mut partitions: Shards,
        avoided: Option<RegionId>,
    ) -> Option<Vec<(Arc<Endpoint>, Shards)>> {
        let endpoints = lock(&self.endpoints).clone();
        let serves = |peer: &RegionId| match *peer == self.map().own() {
            true => self.quorum.served(),
            false if self.link(*peer).is_up => self.quorum.served_by(*peer),
            false => Shards::NONE,
        };
        let mut spread = Vec::new();
        while !partitions.is_empty() {
            // A peer that is handing a partition over refuses commands for it.
            let belongs = |peer: &RegionId| match *peer == self.map().own() {
                true => serves(peer),
                false => serves(peer).among(self.map().shards_of(*peer)),
            };
            let has_owner = endpoints.keys().any(|it| !belongs(it).among(partitions).is_empty());
            let have = |peer: &RegionId| match has_owner {
                true => belongs(peer).among(partitions),
                false => serves(peer).among(partitions),
            };
            // This node comes first, so that a client sees its own latest writes.
            let own = self.map().own();
            let is_first = spread.is_empty() && avoided != Some(own);
            let first = endpoints.keys().find(|it| is_first && **it == own && !have(it).is_empty());
            let rank = |peer: &&RegionId| {
                let len = have(peer).len();
                let is_fit = len > 0 && !self.quorum.is_stalled(**peer) && avoided != Some(**peer);
                (is_fit, len > 0 && self.map().is_near(**peer), len)
            };
            let next = first.or_else(|| endpoints.keys().max_by_key(rank))?;
            let part = have(next);
            if part.is_empty() {
                return None;
            }
            spread.push((Arc::clone(&endpoints[next]), part));
            partitions = partitions.without(part);
        }
        Some(spread)
    }

    /// Picks a peer that serves `partitions`: the `preferred` one, or else their first replica or
    /// the next in the ring, from this zone if possible. Peers that are stalled or moving
    /// partitions are a last resort. A command that `may_spread` is split rather than sent to
    /// another zone.
    ///
    /// A replica that alone writes a partition keeps its read leases, and has no conflicts.
    pub fn endpoint_of(
        &self,
        partitions: Shards,
        may_spread: bool,
        preferred: Option<NodeId>,
        is_backing_off: impl Fn(NodeId) -> bool,
    ) -> Result<Arc<Endpoint>, NoRoute> {
        let (map, may_spread) = (self.map(), may_spread && partitions.len() > 1);
        let has_all = |peer: &RegionId| {
            self.quorum.served_by(*peer).includes(partitions) && (!may_spread || map.is_near(*peer))
        };
        let error = if partitions.len() > 1 { NoRoute::Scattered } else { NoRoute::Unreachable };
        if !map.others().any(|peer| has_all(&peer)) {
            return Err(error);
        }
        let (endpoints, links) = (lock(&self.endpoints), lock(&self.links));
        let is_up = |peer: &RegionId| links.get(peer).is_some_and(|link| link.is_up);
        let up = || map.others().filter(has_all).filter(is_up);
        let are_all_stalled = up().all(|peer| self.quorum.is_stalled(peer));
        let first = partitions.iter().next().and_then(|it| map.first_replica(it));
        let rank = |(peer, endpoint): &(RegionId, &Arc<Endpoint>)| {
            let is_moving =
                self.quorum.is_importing(*peer) || !map.shards_of(*peer).includes(partitions);
            let distance = peer.0.wrapping_sub(map.own().0);
            (
                is_moving,
                Some(endpoint.node) != preferred,
                !map.is_near(*peer),
                Some(*peer) != first,
                distance,
            )
        };
        up().filter(|peer| are_all_stalled || !self.quorum.is_stalled(*peer))
            .filter_map(|peer| Some((peer, endpoints.get(&peer)?)))
            .filter(|(_, endpoint)| !is_backing_off(endpoint.node))
            .min_by_key(rank)
            .map(|(_, endpoint)| Arc::clone(endpoint))
            .ok_or(if may_spread { error } else { NoRoute::Unreachable })
    }
}
