//! The record of a member, which exists whether or not the node is reachable.

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, NodeId};

use super::Addresses;

/// Whether a member stores data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemberKind {
    /// It stores data, and may vote.
    Data,
    /// It only votes, which gives a cluster with two data nodes a third voter.
    Witness,
    /// It stores data, and never votes, leads or acknowledges writes.
    ReadReplica,
}

impl MemberKind {
    /// The value of `member-kind`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            MemberKind::Data => "data",
            MemberKind::Witness => "witness",
            MemberKind::ReadReplica => "read-replica",
        }
    }

    /// Whether the node has a copy of a shard.
    #[must_use]
    pub fn has_data(self) -> bool {
        self != MemberKind::Witness
    }
}

/// A node's failure domains.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Location {
    /// Without `leader-zones`, automatic failover stays within the leader's region.
    pub region: String,
    /// The nodes of one zone may fail together.
    pub zone: String,
}

/// One member, as its newest process has registered it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The node's id, which is never reused.
    pub node: NodeId,
    /// Increases with each start of the node's process. See [`next_generation`].
    pub generation: u64,
    /// Whether it stores data.
    pub kind: MemberKind,
    /// Its addresses.
    pub addresses: Addresses,
    /// Its region and zone.
    pub location: Location,
}

/// The generation of a node's next process, which exceeds the previous one. It is also at least the
/// Unix time, so a disk restored from an old copy does not reuse a generation and accept messages
/// meant for another process.
#[must_use]
pub fn next_generation(before: u64, unix_ms: u64) -> u64 {
    (before + 1).max(unix_ms)
}

/// What all data nodes of one region must have in common.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Region {
    /// The region's position in the member list.
    pub id: u32,
    /// The parameter `n`. None: every region stores every key.
    pub replication_factor: Option<usize>,
    /// The cluster whose member table assigned `id`. None: a static list did.
    pub member_table: Option<ClusterId>,
}
