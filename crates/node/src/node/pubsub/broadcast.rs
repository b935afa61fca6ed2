//! Decides which other nodes receive a published message.

use std::sync::Arc;

use trefoil_clock::NodeId;
use trefoil_replica::feed::outbox::{Kind, Posted};
use trefoil_replica::merging::state::Endpoint;
use trefoil_replica::topology::Mode;

use crate::editors::is_presence;
use crate::mail::Mail;
use crate::node::Node;

/// The source of the messages that a session relays from another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RelaySource {
    /// A follower of this node, which has already delivered them to its own subscribers.
    Follower(NodeId),
    /// Another leaderless node, region or shard, which sends them to each of its peers itself.
    Peer,
}

impl Node {
    /// Delivers a message here, and at most once in the rest of the cluster, which is enough for
    /// editors' presence. `relay` is set if the client is on another node. Returns the number of
    /// subscribers on this node.
    pub fn broadcast(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
        relay: Option<RelaySource>,
    ) -> usize {
        let after = self.replica.keyspace.sequencer().last_lsn();
        let merges = self.topology().merges();
        let origin = match relay {
            Some(RelaySource::Follower(node)) => Some(node),
            Some(RelaySource::Peer) | None => None,
        };
        let posted = || Posted { kind, channel: channel.into(), payload: payload.into(), after };
        if self.replica.outbox.is_wanted() {
            self.replica.outbox.put_from(posted(), origin);
            self.post.wake_peers();
        }
        if relay != Some(RelaySource::Peer) {
            self.taps.put(posted, origin);
        } else if merges {
            self.taps.put_relayed(posted);
        }
        let travels_on = match self.replica.replication.is_leading() {
            true => {
                let crosses_regions = merges && is_presence(channel);
                relay != Some(RelaySource::Peer) && (crosses_regions || self.sends_to_peers(kind))
            }
            false => relay.is_none(),
        };
        if travels_on {
            self.broadcasts.put(posted());
            self.post.post(0, Mail::Wake);
        }
        self.hub.publish(&*self.post, kind, (channel, payload), after)
    }

    /// Whether messages of this kind leave this shard, region or leaderless node.
    pub(crate) fn sends_to_peers(&self, kind: Kind) -> bool {
        (kind == Kind::Plain && self.replica.topology().is_sharded()) || self.publishes_to_peers()
    }

    /// The leaders of other shards or regions, or the leaderless nodes, that this leader sends
    /// messages to.
    pub(crate) fn message_peers(&self) -> Vec<NodeId> {
        if !self.replica.replication.is_leading() {
            return Vec::new();
        }
        let mut peers = self.other_shard_leaders();
        if self.publishes_to_peers() {
            peers.extend(self.replica.merging.reachable_peers());
        }
        peers.iter().map(|endpoint| endpoint.node).collect()
    }

    /// The leaders of the regions that `publish-across-regions` keeps this leader's messages from.
    /// They still get editors' presence, and what is published for another region's client.
    pub(crate) fn excluded_regions(&self) -> Vec<NodeId> {
        if !self.replica.replication.is_leading() || self.publishes_to_peers() {
            return Vec::new();
        }
        self.replica.merging.reachable_peers().iter().map(|endpoint| endpoint.node).collect()
    }

    /// The leaders of the other shards.
    #[must_use]
    pub fn other_shard_leaders(&self) -> Vec<Arc<Endpoint>> {
        let Some(table) = self.replica.sharding.table() else { return Vec::new() };
        let others =
            table.leaders.iter().filter(|(id, it)| **id != table.own && it.epoch.is_some());
        others.map(|(_, leader)| Arc::new(Endpoint::from(leader))).collect()
    }

    /// Whether messages go to the other members: always in leaderless mode, and between regions
    /// with `publish-across-regions`.
    #[must_use]
    pub fn publishes_to_peers(&self) -> bool {
        self.topology().is_leaderless() || self.publishes_across_regions()
    }

    /// Whether this node is in a region whose messages go to the other regions.
    pub(crate) fn publishes_across_regions(&self) -> bool {
        self.topology().mode == Mode::MultiLeader
            && self.replica.settings.network.publishes_across_regions()
    }

    /// The number of regions or leaderless nodes that store each key. `None` with a single leader.
    #[must_use]
    pub fn replica_count(&self) -> Option<usize> {
        if !self.topology().merges() {
            return self.proxy.view().replicas;
        }
        let merging = &self.replica.merging;
        if self.replica.replication.is_leading() {
            return Some(merging.replicas());
        }
        // A follower does not see new members connect.
        let members = merging.map().others().count() + 1;
        Some(merging.map().copies().map_or(members, |copies| copies.min(members)))
    }
}
