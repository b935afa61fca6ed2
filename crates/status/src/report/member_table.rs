//! The member table of a cluster with live membership.

use serde::{Deserialize, Serialize};
use trefoil_wire::resp::client::Value;

use crate::names::{Identity, Names};

/// The reply of MEMBER LIST.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct MemberTable {
    pub cluster: String,
    pub mode: String,
    pub own_state: String,
    pub raft_leader: Option<String>,
    pub n: Option<u64>,
    pub ids_left: u64,
    pub change: Option<String>,
    pub awaits_replacement: Option<String>,
    pub nodes: Vec<MemberRow>,
}

/// One node, with the member that it belongs to.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct MemberRow {
    pub name: String,
    pub id: u64,
    pub state: String,
    pub node: String,
    /// Its `node-name` or host name. Empty until the cluster has recorded it.
    pub node_name: String,
    pub address: String,
    /// See [`crate::Contact::is_guess`].
    #[serde(skip_serializing)]
    pub port_guessed: bool,
    pub peers: String,
    pub gossip: String,
    pub voter: bool,
    pub shards: Option<u64>,
    pub shards_assigned: Option<u64>,
}

impl MemberTable {
    #[must_use]
    pub fn decode(reply: &Value) -> MemberTable {
        crate::decode::decode(reply)
    }

    /// The nodes' names and labels.
    #[must_use]
    pub fn names(&self) -> Names {
        Names::new(self.nodes.iter().map(|row| {
            let MemberRow { node, node_name: name, address, name: region, .. } = row.clone();
            Identity { node, name, address, region }
        }))
    }

    /// Describes the change in progress, with the shards left to copy and the nodes that block it.
    pub fn progress(&self) -> Option<String> {
        let mut text = self.change.clone()?;
        let missing = |row: &MemberRow| row.shards_assigned?.checked_sub(row.shards?);
        match self.nodes.iter().filter_map(missing).sum::<u64>() {
            0 => {}
            count => text.push_str(&format!("; shards left to copy: {count}")),
        }
        for row in self.nodes.iter().filter(|row| row.gossip == "down" && row.state != "joining") {
            text.push_str(&format!("; {} ({}) is down", row.name, row.address));
        }
        Some(text)
    }
}
