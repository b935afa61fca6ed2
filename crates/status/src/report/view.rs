//! The reply of CLUSTER VIEW: the control plane's state as one node has it.

use serde::{Deserialize, Serialize};
use trefoil_wire::resp::client::Value;

use super::KeyspaceInfo;
use super::slot_map::SlotMap;
use crate::decode::decode;
use crate::names::{Identity, Names};
use crate::record::Record;

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ClusterView {
    /// The id of the node that replied.
    pub own: String,
    pub own_shard: u64,
    pub(crate) cluster: Option<String>,
    /// Whether the control plane chooses the leaders.
    pub managed: bool,
    pub(crate) index: u64,
    /// The time since the node's lease expired.
    pub lapsed_ms: Option<u64>,
    pub members: Vec<ViewMember>,
    /// The members that must not vote.
    pub barred: Vec<String>,
    pub shards: Vec<ShardState>,
    pub(crate) keyspaces: Vec<KeyspaceInfo>,
    #[serde(skip)]
    pub control: ControlPlane,
    /// `None` if the cluster is not sharded.
    #[serde(skip)]
    pub slot_map: Option<SlotMap>,
}

/// The state of the Raft group, and of the failover in the node's own shard.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ControlPlane {
    #[serde(rename(deserialize = "raft-leader"))]
    pub leader: Option<String>,
    pub(crate) term: u64,
    pub(crate) voters: Vec<String>,
    pub(crate) voters_wanted: u64,
    pub leader_zones: Vec<String>,
    pub(crate) stage: Option<String>,
    pub(crate) stage_detail: Option<String>,
    /// The delay before the next automatic failover.
    pub(crate) damped_ms: Option<u64>,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ViewMember {
    pub node: String,
    /// Its `node-name` or host name. Empty until the cluster has recorded it.
    pub name: String,
    pub address: String,
    pub peers: String,
    /// `None` for a witness.
    pub shard: Option<u64>,
    pub(crate) kind: String,
    pub(crate) vote: String,
    pub(crate) region: String,
    pub(crate) zone: String,
    pub(crate) generation: u64,
    pub(crate) silent_ms: Option<u64>,
    /// Its state in gossip.
    pub(crate) state: Option<String>,
    /// Whether an automatic failover may choose it.
    pub(crate) may_lead: bool,
}

#[derive(Clone, Default, Debug, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ShardState {
    pub shard: u64,
    pub epoch: u64,
    /// The current or most recent leader.
    pub(crate) leader: Option<String>,
    pub(crate) granted: bool,
    pub(crate) since_ms: Option<u64>,
    pub electable: Vec<String>,
    pub(crate) acks: String,
    pub(crate) reports_needed: Option<u64>,
}

impl ClusterView {
    #[must_use]
    pub fn decode(reply: &Value) -> ClusterView {
        let slot_map = Record::new(reply).get("sharding").and_then(SlotMap::decode);
        ClusterView { control: decode(reply), slot_map, ..decode(reply) }
    }

    #[must_use]
    pub fn member(&self, node: &str) -> Option<&ViewMember> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The members' names and labels.
    #[must_use]
    pub fn names(&self) -> Names {
        Names::new(self.members.iter().map(|member| {
            let ViewMember { node, name, address, region, .. } = member.clone();
            Identity { node, name, address, region }
        }))
    }

    /// The ids of the read replicas.
    #[must_use]
    pub fn read_replicas(&self) -> Vec<String> {
        let members = self.members.iter().filter(|member| member.kind == "read-replica");
        members.map(|member| member.node.clone()).collect()
    }

    /// Whether `acks` still adapts to the size of the cluster.
    #[must_use]
    pub fn has_default_policy(&self) -> bool {
        self.keyspaces.iter().all(|keyspace| !keyspace.chosen)
    }

    #[must_use]
    pub fn shard(&self, id: u64) -> Option<&ShardState> {
        self.shards.iter().find(|shard| shard.shard == id)
    }
}

impl ShardState {
    /// The leader of the latest epoch, even if that has been revoked.
    #[must_use]
    pub fn last_leader(&self) -> Option<&String> {
        self.leader.as_ref()
    }

    /// The leader, unless its epoch has been revoked.
    #[must_use]
    pub fn leader(&self) -> Option<&String> {
        self.leader.as_ref().filter(|_| self.granted)
    }
}
