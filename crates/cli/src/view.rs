//! The reply of CLUSTER VIEW.

use anyhow::Result;
use trefoil_status::Names;
use trefoil_status::report::{ClusterView, SlotMap};
use trefoil_wire::resp::client::Value;

use crate::connection::Connection;
use crate::target::Target;

/// What a node knows of its cluster. The leader, epoch and electable nodes are those of one shard.
pub(super) struct View {
    pub(super) reply: Value,
    state: ClusterView,
    pub(super) managed: bool,
    pub(super) shard: u64,
    pub(super) leader: Option<String>,
    pub(super) epoch: u64,
    pub(super) electable: Vec<String>,
}

impl View {
    /// Describes the shard of the node that replied.
    pub(super) fn new(reply: Value) -> View {
        let shard = ClusterView::decode(&reply).own_shard;
        View::of_shard(reply, shard)
    }

    pub(super) fn of_shard(reply: Value, id: u64) -> View {
        let state = ClusterView::decode(&reply);
        let shard = state.shard(id).cloned().unwrap_or_default();
        let (managed, leader) = (state.managed, shard.leader().cloned());
        let (epoch, electable) = (shard.epoch, shard.electable);
        View { reply, state, managed, shard: id, leader, epoch, electable }
    }

    /// The id of the node that replied.
    pub(super) fn own(&self) -> &str {
        &self.state.own
    }

    /// Whether a member belongs to one of these shards, which may have been removed already.
    pub(super) fn has_nodes_in(&self, shards: &[u64]) -> bool {
        self.state.members.iter().any(|it| it.shard.is_some_and(|shard| shards.contains(&shard)))
    }

    pub(super) fn slot_map(&self) -> Option<SlotMap> {
        self.state.slot_map.clone()
    }

    /// The shard of a data node.
    pub(super) fn shard_of(&self, node: &str) -> Option<u64> {
        self.state.member(node)?.shard
    }

    /// Whether a node leads any shard.
    pub(super) fn is_leader(&self, node: &str) -> bool {
        self.state.shards.iter().any(|shard| shard.leader().is_some_and(|leader| leader == node))
    }

    /// The peer address of the node that replied.
    pub(super) fn peer_address(&self) -> String {
        let own = self.state.member(&self.state.own).filter(|own| !own.peers.is_empty());
        own.map_or("HOST:PEERPORT", |own| &own.peers).to_owned()
    }

    /// Whether the node that replied is in contact with the control plane's leader.
    pub(super) fn has_majority(&self) -> bool {
        self.state.control.leader.is_some() && self.state.lapsed_ms.is_none()
    }

    /// Whether the node that replied has left a sharded cluster, so that its view is out of date.
    pub(super) fn is_removed(&self) -> bool {
        let Some(map) = &self.state.slot_map else { return false };
        let own = self.state.member(&self.state.own);
        own.is_none_or(|own| own.shard.is_some_and(|id| map.shard(id).is_none()))
    }

    /// Whether the shard is being removed, or has been.
    pub(super) fn is_leaving(&self) -> bool {
        self.slot_map().is_some_and(|map| map.shard(self.shard).is_none_or(|it| it.draining))
    }

    /// What operators call the members.
    pub(super) fn names(&self) -> Names {
        self.state.names()
    }

    pub(super) fn read_replicas(&self) -> Vec<String> {
        self.state.read_replicas()
    }

    /// The members' ids and client addresses.
    pub(super) fn addresses(&self) -> Vec<(String, String)> {
        self.state.members.iter().map(|it| (it.node.clone(), it.address.clone())).collect()
    }
}

/// Fetches the view of the node at the other end of `connection`.
pub(super) fn view(connection: &mut Connection, target: &Target) -> Result<View> {
    let reply = connection.ask(&["CLUSTER", "VIEW"]).map_err(|error| target.explain(error))?;
    Ok(View::new(reply))
}
