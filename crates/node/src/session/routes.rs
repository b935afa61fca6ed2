//! Keeps a pipeline in order per key while it is in flight on several nodes.
//!
//! Invariant: a session's commands on one shard are in flight on at most one node.

use std::sync::Arc;

use trefoil_clock::{NodeId, ShardId, Shards};
use trefoil_cluster::state::SlotSet;
use trefoil_config::settings::{FollowerWrites, QUORUMS, Settings};
use trefoil_replica::single_leader::completions::Lookup;

use super::census::PendingCensus;
use super::homes::HomeRoutes;
use super::hops::Hops;
use super::{Restrictions, Session};
use crate::node::Node;
use crate::node::pubsub::RelaySource;

/// The nodes that a session has used since it last had nothing in flight.
#[derive(Default)]
pub struct Routes {
    /// The sets are disjoint. A command that is ordered against all others takes [`Shards::ALL`].
    pinned: Vec<(NodeId, Shards)>,
    /// The session uses one node at a time, so that any command can be put back and routed again.
    pub is_sequential: bool,
    /// The session repeats the part of a command on all shards that this shard has not run.
    pub only_shard: Option<ShardId>,
    /// The forwarded commands may use keys that the session has just written on this node. They
    /// must not be sent before those writes have reached their quorum.
    pub follows_local_writes: bool,
    /// A forwarded transaction selects another database, unless it aborts.
    pub(crate) may_change_db: bool,
    /// The number of plain commands that may still follow the last ordered one to a primary.
    pub(crate) plain_left: u8,
    /// The forwarded commands go to a primary with majority quorums, instead of the session's
    /// zone-local ones. It changes only while nothing is in flight.
    pub(crate) leaves_zone: bool,
    /// Another member has run one of the session's writes, so the local log may lack it.
    pub(crate) has_remote_writes: bool,
    /// Set if the session carries messages that were published on another node.
    pub relay: Option<RelaySource>,
    /// The session is a recorded stream of this node's follower, so it takes no command that needs
    /// a primary.
    pub(crate) is_recovered_by_follower: bool,
    pub(super) hops: Hops,
    /// See [`Session::read_stream_generation`].
    pub(crate) read_stream_generation: Option<u64>,
    /// SESSION ROUTING: whether commands for other shards are forwarded. `None` follows
    /// `shard-routing`, or `follower-writes` with leaderless partitions.
    pub forwards: Option<bool>,
    /// Set by READONLY.
    pub is_readonly: bool,
    /// Whether the current command was routed with forwarding.
    is_forwarding: bool,
    pub(crate) watch: Option<SlotWatch>,
    pub(crate) homes: HomeRoutes,
    /// The PUBSUB command that waits for other nodes.
    pub(super) census: Option<PendingCensus>,
    /// On a proxy: the ticket of the figures that INFO waits for, and when it was drawn.
    pub(crate) figures: Option<(u64, u64)>,
    /// On a proxy: its number of moves to another cluster when the session last routed a command.
    moves: u32,
    /// The search that SESSION OUTCOME waits for.
    pub(crate) lookup: Option<Arc<Lookup>>,
    /// For the first commands of the input, last to first: whether it may have run on a former
    /// leader. It goes with [`Restrictions::REPEATS`].
    pub(super) repeats: Vec<bool>,
    /// See [`Session::await_message`].
    message_ticket: u64,
    /// See [`Session::author`].
    pub author: u64,
}

/// The watched keys of a session in a sharded cluster.
#[derive(Clone, Copy)]
pub(crate) struct SlotWatch {
    /// Their slot groups.
    pub(crate) groups: SlotSet,
    /// The node that watches them, unless that is this one.
    pub(crate) at: Option<NodeId>,
}

impl Routes {
    /// The node that has commands on any of these shards.
    pub(crate) fn node_of(&self, shards: Shards) -> Option<NodeId> {
        self.pinned.iter().find(|(_, it)| !it.among(shards).is_empty()).map(|(node, _)| *node)
    }

    /// Records a command for node `to`. Returns false if it could overtake one on another node.
    pub(crate) fn try_pin(&mut self, to: NodeId, shards: Shards) -> bool {
        if self.pinned.iter().any(|(node, it)| *node != to && !it.among(shards).is_empty()) {
            return false;
        }
        match self.pinned.iter_mut().find(|(node, _)| *node == to) {
            Some((_, pinned)) => *pinned = pinned.with(shards),
            None => self.pinned.push((to, shards)),
        }
        true
    }

    pub(crate) fn is_split(&self) -> bool {
        self.pinned.len() > 1
    }

    pub(crate) fn clear(&mut self) {
        self.pinned.clear();
        self.follows_local_writes = false;
        self.may_change_db = false;
    }
}

impl Session {
    /// Whether another member may have run one of the client's writes. A forwarding node may have
    /// sent them on another stream.
    #[must_use]
    pub fn may_have_remote_writes(&self) -> bool {
        self.is_peer() || self.routes.as_ref().is_some_and(|it| it.has_remote_writes)
    }

    /// Whether it routes the commands of another session on this node again, after a failure.
    #[must_use]
    pub fn is_rerouting(&self) -> bool {
        !self.is_peer() && self.routes.as_ref().is_some_and(|routes| routes.is_sequential)
    }

    /// Whether the commands in flight, or else the last forwarded one, have left its zone.
    pub(crate) fn leaves_zone(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.leaves_zone)
    }

    /// Chooses the quorums of the command that is being forwarded. Returns false if it must first
    /// wait for those in flight.
    pub(crate) fn try_set_leaves_zone(&mut self, leaves_zone: bool) -> bool {
        if self.leaves_zone() != leaves_zone && !self.restrictions.has(Restrictions::IN_FLIGHT) {
            self.routes().leaves_zone = leaves_zone;
        }
        self.leaves_zone() == leaves_zone
    }

    /// Whether its quorums are zone-local, except for ordered commands.
    #[inline]
    pub(crate) fn orders_across_zones(&self, node: &Node) -> bool {
        node.replica.merging.orders_across_zones(&node.replica, self.quorums(node))
    }

    /// Its routing state, which is created on first use.
    pub fn routes(&mut self) -> &mut Routes {
        self.routes.get_or_insert_default()
    }

    /// Holds the replies back until another process has the message with this ticket, unless it is
    /// 0.
    pub(crate) fn await_message(&mut self, ticket: u64) {
        if ticket != 0 {
            self.routes().message_ticket = ticket;
        }
    }

    /// The newest ticket since the last call, or 0.
    #[inline]
    pub(crate) fn take_message_ticket(&mut self) -> u64 {
        self.routes.as_mut().map_or(0, |routes| std::mem::take(&mut routes.message_ticket))
    }

    /// The cluster-wide id of the NOLOOP client whose commands the session runs, or 0.
    #[inline]
    pub(crate) fn author(&self) -> u64 {
        self.routes.as_ref().map_or(0, |routes| routes.author)
    }

    /// Identifies the cluster that has the session's commands; see [`Node::proxy_moves`].
    pub(crate) fn proxy_moves(&self) -> u32 {
        self.routes.as_ref().map_or(0, |routes| routes.moves)
    }

    /// Drops the state that belongs to a proxy's former cluster. Nothing may be in flight.
    pub(crate) fn on_proxy_moved(&mut self, node: &Node, moves: u32) {
        self.abandon_leader();
        let routes = self.routes();
        routes.clear();
        routes.moves = moves;
        routes.is_forwarding = false;
        routes.watch = None;
        routes.homes = HomeRoutes::default();
        // The new cluster would refuse every command after a quorum that it cannot have.
        let replicas = node.replica_count().unwrap_or(0);
        for level in self.freshness.iter_mut().flat_map(|it| &mut it.quorums) {
            level.take_if(|level| QUORUMS[usize::from(*level)].parse().unwrap_or(1) > replicas);
        }
    }

    /// The shards on which it may have commands in flight to nodes other than `own`.
    pub(crate) fn shards_in_flight(&self, own: NodeId) -> Shards {
        let routes =
            self.routes.as_ref().filter(|_| self.restrictions.has(Restrictions::IN_FLIGHT));
        let pinned = routes.into_iter().flat_map(|routes| &routes.pinned);
        pinned.filter(|(node, _)| *node != own).fold(Shards::NONE, |all, (_, it)| all.with(*it))
    }

    /// Whether the session's commands for other shards are forwarded instead of redirected.
    #[must_use]
    pub fn forwards_to_shards(&self, settings: &Settings) -> bool {
        let chosen = self.routes.as_ref().and_then(|routes| routes.forwards);
        // Without the slot map, a client could not make use of redirects.
        let hides_slots = || settings.presentation.emulates_topology() == Some(false);
        chosen.unwrap_or_else(|| (settings.sharding.forwards() || hides_slots()) && !self.is_peer())
    }

    /// Whether the session gets MOVED for partitions that this node lacks. A session that routes a
    /// part of a split command again does not, because the client could not repeat only that part.
    pub(crate) fn redirects_to_replicas(&self, settings: &Settings) -> bool {
        let by_default = settings.freshness.follower_writes() == FollowerWrites::Moved;
        if self.is_peer() || self.names.is_stream() {
            return by_default && self.is_peer();
        }
        self.routes.as_ref().and_then(|routes| routes.forwards).map_or(by_default, |it| !it)
    }

    /// Like [`Session::forwards_to_shards`], and remembers the answer for the current command.
    pub(crate) fn choose_routing(&mut self, settings: &Settings) -> bool {
        let forwards = self.forwards_to_shards(settings);
        if forwards != self.is_forwarding_to_shards() {
            self.routes().is_forwarding = forwards;
        }
        forwards
    }

    /// Whether the current command was routed with forwarding. The node that runs it has to know.
    #[must_use]
    pub fn is_forwarding_to_shards(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.is_forwarding)
    }

    pub(crate) fn only_shard(&self) -> Option<ShardId> {
        self.routes.as_ref()?.only_shard
    }

    /// Undoes READONLY and SESSION ROUTING, for RESET.
    pub(super) fn reset_routing(&mut self) {
        if let Some(routes) = &mut self.routes {
            routes.forwards = None;
            routes.is_readonly = false;
        }
    }

    pub(crate) fn is_readonly(&self) -> bool {
        self.routes.as_ref().is_some_and(|routes| routes.is_readonly)
    }

    pub(crate) fn slot_watch(&self) -> Option<SlotWatch> {
        self.routes.as_ref()?.watch.filter(|_| self.is_watching())
    }
}
