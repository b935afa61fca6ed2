//! Decides which nodes send this one the keyspace events that it does not raise itself (ADR 64).

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::{NodeId, Shards, SortedMap};
use trefoil_config::event_classes::if_on;
use trefoil_config::settings::FollowerWrites;
use trefoil_replica::feed::notify::Relation;

use crate::mail::Mail;
use crate::node::Node;

/// The demand for other nodes' events, which the first worker meets. Each field holds the flags of
/// `notify-keyspace-events` and [`EventCoverage::SUBSCRIBERS`].
#[derive(Default)]
pub(crate) struct EventCoverage {
    /// The demand of commands since the first worker has last looked.
    pub(crate) requested: AtomicU64,
    /// The demand that the first worker knows of.
    pub(crate) planned: AtomicU64,
    /// The demand that the sources have confirmed, or have had their time to.
    pub(crate) covered: AtomicU64,
}

impl EventCoverage {
    /// The events are for subscribers on this node.
    pub(crate) const SUBSCRIBERS: u64 = 1 << 63;
}

impl Node {
    /// Prepares for subscribers of the events that `flags` select. Returns false until the other
    /// nodes send those events, so that a client misses none after its reply. The workers are woken
    /// afterwards.
    #[must_use]
    pub fn prepare_for_events(&self, flags: u64) -> bool {
        self.request_events(if_on(flags) | EventCoverage::SUBSCRIBERS)
    }

    /// Like [`Node::prepare_for_events`], for any demand.
    pub(crate) fn request_events(&self, demand: u64) -> bool {
        if !self.may_need_events() {
            return true;
        }
        let EventCoverage { requested, planned, covered } = &self.event_coverage;
        requested.fetch_or(demand, SeqCst);
        if planned.load(SeqCst) & demand != demand {
            self.post.post(0, Mail::Wake);
        }
        covered.load(SeqCst) & demand == demand
    }

    /// Whether clients can use keys here whose events another node raises.
    pub(crate) fn may_need_events(&self) -> bool {
        let lacks_keys = self.topology().has_partitions() || self.forwards_between_shards();
        lacks_keys || !self.replica.replication.is_leading()
    }

    fn forwards_between_shards(&self) -> bool {
        self.replica.settings.sharding.forwards() && self.replica.topology().is_sharded()
    }

    /// Whether this is a leaderless node that redirects clients. Its subscribers get only the
    /// events of its own keys, as in Redis Cluster.
    pub(crate) fn redirects_to_replicas(&self) -> bool {
        self.replica.topology().merges()
            && self.replica.replication.is_leading()
            && self.replica.settings.freshness.follower_writes() == FollowerWrites::Moved
    }

    /// Whether this node gets the events of all keys that its clients can use. `is_confirmed` tells
    /// whether a node sends its events, and `partitions` are those that any node does. Unless
    /// events are on, only the leaders that report their flags to this node count.
    pub(crate) fn has_all_event_sources(
        &self,
        is_confirmed: impl Fn(NodeId) -> bool,
        partitions: Shards,
        is_on: bool,
    ) -> bool {
        let topology = self.topology();
        let is_proxy = topology.is_proxy();
        let needs_shards = is_proxy || (is_on && self.forwards_between_shards());
        let table = if needs_shards { self.replica.sharding.table() } else { None };
        let has_shards = table.as_ref().is_none_or(|table| {
            table.leaders.iter().all(|(shard, leader)| {
                (*shard == table.own && !is_proxy)
                    || is_confirmed(leader.node)
                    || !table.data_shards().contains(shard)
            })
        });
        let has_rest = match is_proxy {
            true if topology.is_leaderless() => !partitions.is_empty(),
            true if table.is_some() => true,
            true => self.proxy.view().leaders.iter().any(|leader| is_confirmed(*leader)),
            false if self.replica.replication.is_leading() => {
                !(is_on && topology.has_partitions())
                    || partitions.with(self.replica.merging.served()).includes(Shards::DATA)
            }
            false => self.streaming_leader().is_some_and(&is_confirmed),
        };
        has_shards && has_rest
    }

    /// The nodes to listen to, with this node's relation to each and the leaderless shards to ask
    /// for. See [`trefoil_replica::merging::state::Merging::event_sources`] for `current`.
    pub(crate) fn event_sources(
        &self,
        current: impl Fn(NodeId) -> Option<Shards>,
    ) -> SortedMap<NodeId, (Relation, Shards)> {
        let topology = self.topology();
        if topology.is_proxy() {
            let relation = if topology.is_leaderless() {
                Relation::LeaderlessProxy
            } else {
                Relation::Follower
            };
            return self
                .proxy
                .view()
                .leaders
                .iter()
                .map(|to| (*to, (relation, Shards::ALL)))
                .collect();
        }
        let mut peers = match self.replica.replication.is_leading() {
            true => self.replica.merging.event_sources(current),
            false => SortedMap::new(),
        };
        if self.forwards_between_shards() {
            peers.extend(
                self.other_shard_leaders().iter().map(|endpoint| (endpoint.node, Shards::ALL)),
            );
        }
        let peers = peers.into_iter().map(|(to, shards)| (to, (Relation::Peer, shards)));
        peers
            .chain(self.streaming_leader().map(|to| (to, (Relation::Follower, Shards::ALL))))
            .collect()
    }
}
