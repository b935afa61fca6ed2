//! The requests that a member sends to the Raft leader, and their results.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use trefoil_clock::{Epoch, NodeId, ShardId, SortedSet};
use trefoil_replication::single_leader::Acks;

use crate::plan::Plan;
use crate::raft::Refused;
use crate::stage::ElectionBlocker;
use crate::state::{KeyspacePolicy, Refusal, ShardCommand};

/// A request's id, unique in the cluster, by which retries are deduplicated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct RequestId {
    /// The requesting node.
    pub node: NodeId,
    /// The generation of its process.
    pub generation: u64,
    /// A counter within that process.
    pub seq: u64,
}

/// A request to the Raft leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Replace the leader of the requester's shard.
    Failover {
        /// The successor; `None` for any eligible node.
        to: Option<NodeId>,
        /// Whether to proceed even if the leader cannot hand over, or writes may be lost.
        force: Force,
        /// The time limit of the handover; `None` for the default.
        within_ms: Option<u64>,
    },
    /// Predict the result of a failover.
    Plan,
    /// Set a keyspace's replication policy.
    SetPolicy {
        /// The keyspace's name.
        keyspace: String,
        /// The complete new policy.
        policy: KeyspacePolicy,
    },
    /// Make a member a voter, or lift its bar.
    AddVoter(NodeId),
    /// Bar a member from voting.
    RemoveVoter(NodeId),
    /// Remove a member from the cluster.
    RemoveMember(NodeId),
    /// Set the target number of voters: 1, 3, 5 or 7.
    SetVoters(u8),
    /// Change the electable set. Only [`crate::control::Control::propose_electable`] sends this.
    Electable {
        /// The epoch in which the requester leads.
        epoch: Epoch,
        /// The number of this change within that epoch.
        version: u64,
        /// The new set, including the leader.
        electable: SortedSet<NodeId>,
        /// The new `acks` rule.
        acks: Acks,
    },
    /// Abort the planned failover in progress.
    AbortFailover,
    /// A change of the shards or the slot map.
    Shards(ShardCommand),
    /// Set `failover-timeout`, in milliseconds.
    SetFailoverTimeout(u64),
    /// Set `leader-zones`.
    SetLeaderZones(Vec<String>),
    /// Record the requester's `replica-priority`.
    SetPriority(u64),
    /// Give a lost shard's slots to an heir. Without one, only check that the shard is lost.
    ReplaceShard(ShardId, Option<ShardId>),
    /// Fail if a rebalance would be refused, and change nothing.
    CheckRebalance,
    /// Record the requester's name.
    SetName(crate::state::NodeName),
}

impl Request {
    /// The time that the request may take in addition to the usual timeout.
    pub(crate) fn takes_ms(&self) -> u64 {
        match self {
            Request::Failover { within_ms, .. } => within_ms.unwrap_or(0),
            _ => 0,
        }
    }
}

/// Whether an operator accepts the loss of acknowledged writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Force {
    /// The failover is refused or abandoned if it cannot be done safely.
    No,
    /// The failover proceeds regardless.
    Yes,
}

/// The result of a successful request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Done {
    /// The change is committed.
    Agreed,
    /// The state was already as requested.
    Unchanged,
    /// The failover is complete.
    Leads {
        /// The new leader.
        node: NodeId,
        /// Its epoch.
        epoch: Epoch,
    },
    /// The answer to [`Request::Plan`].
    Plan(Box<Plan>),
}

/// Why a request failed.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum RequestError {
    /// The request timed out, and may or may not take effect.
    #[error("the control plane did not respond in time; the request may still take effect")]
    Unanswered,
    /// The command was committed and refused.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The change is not possible, for this reason.
    #[error("{0}")]
    Members(String),
    /// The node is not a member.
    #[error("node {0} is not a member")]
    NoMember(NodeId),
    /// The node is a witness, and cannot lead.
    #[error("node {0} holds no data")]
    Witness(NodeId),
    /// The requested successor is the leader.
    #[error("node {0} is already the leader")]
    LeadsAlready(NodeId),
    /// The node is the leader or electable, so it cannot be removed yet.
    #[error("node {0} cannot be removed while it is the leader or electable")]
    Needed(NodeId),
    /// The remaining reachable voters would not be a majority.
    #[error("without node {0} the reachable voters would not form a majority")]
    Quorum(NodeId),
    /// Another planned failover is in progress.
    #[error("another failover is in progress")]
    Busy,
    /// No successor is eligible.
    #[error("cannot fail over: {0}")]
    NotFit(ElectionBlocker),
    /// The handover failed, and the leader continues.
    #[error("node {0} could not take over in time; the leader is unchanged")]
    HandoverUndone(NodeId),
    /// The cluster has no other member.
    #[error("this node is alone in its cluster")]
    Alone,
    /// There is no failover to abort.
    #[error("No failover in progress.")]
    NoFailover,
    /// The failover has gone too far to be aborted.
    #[error("the failover cannot be aborted: the leader has already stepped down")]
    TooLate,
    /// Another request has aborted this failover.
    #[error("the failover was aborted; the leader is unchanged")]
    Aborted,
}

impl From<Refused> for RequestError {
    fn from(refused: Refused) -> RequestError {
        RequestError::Members(refused.to_string())
    }
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Done::Agreed => f.write_str("done"),
            Done::Unchanged => f.write_str("nothing to change"),
            Done::Leads { node, epoch } => write!(f, "node {node} leads in epoch {epoch}"),
            Done::Plan(plan) => plan.fmt(f),
        }
    }
}
