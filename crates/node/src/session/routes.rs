//! Keeps a pipeline in order per key while it is in flight on several nodes.
//!
//! Invariant: a session's commands on one shard are in flight on at most one node.

use trefoil_clock::{NodeId, Shards};

use super::Session;
use crate::node::Relay;

/// The nodes that a session has used since it last had nothing in flight.
#[derive(Default)]
pub struct Routes {
    /// The sets are disjoint. A command that is ordered against all others takes [`Shards::ALL`].
    pinned: Vec<(NodeId, Shards)>,
    /// The session uses one node at a time, so that any command can be put back and routed again.
    pub is_sequential: bool,
    /// The forwarded commands may use keys that the session has just written on this node. They
    /// must not be sent before those writes have reached their quorum.
    pub follows_local_writes: bool,
    /// Set if the session carries messages that were published on another node.
    pub relay: Option<Relay>,
    /// The node that forwards this session's commands over a peer link.
    pub origin: Option<NodeId>,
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
    }
}

impl Session {
    /// Its routing state, which is created on first use.
    pub fn routes(&mut self) -> &mut Routes {
        self.routes.get_or_insert_default()
    }
}
