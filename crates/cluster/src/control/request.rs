//! What a node asks of the raft leader, and what comes of it.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use trefoil_clock::{Epoch, NodeId};
use trefoil_replication::single_leader::Acks;

use crate::controller::{Lack, Plan};
use crate::raft::Refused;
use crate::state::{KeyspacePolicy, Refusal, ShardCommand};

/// Names a request over the whole cluster, so that asking again does not do it again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct RequestId {
    /// Who asks.
    pub node: NodeId,
    /// Which start of its process.
    pub generation: u64,
    /// Which of its requests.
    pub seq: u64,
}

/// What is asked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Another node is to lead.
    Failover {
        /// Who; none: whoever is fit.
        to: Option<NodeId>,
        /// Whether also if the leader can't hand over, or records may be lost.
        force: Force,
        /// How long the leader may try to hand over, milliseconds; none: as long as usual.
        within_ms: Option<u64>,
    },
    /// What would a failover do?
    Plan,
    /// How a keyspace is to be replicated.
    SetPolicy {
        /// Its name.
        keyspace: String,
        /// All of it.
        policy: KeyspacePolicy,
    },
    /// A member is to vote.
    AddVoter(NodeId),
    /// A member is not to vote.
    RemoveVoter(NodeId),
    /// A node is not to be a member.
    RemoveMember(NodeId),
    /// How many voters there are to be: 1, 3, 5 or 7.
    SetVoters(u8),
    /// Asked by [`super::Control::propose_electable`].
    Electable {
        /// The epoch that the asker leads in.
        epoch: Epoch,
        /// Counts the changes in that epoch.
        version: u64,
        /// The set.
        electable: BTreeSet<NodeId>,
        /// The rule.
        acks: Acks,
    },
    /// The failover that is under way is not wanted any more.
    AbortFailover,
    /// A change of the shards or the slot map.
    Shards(ShardCommand),
}

impl Request {
    /// How long it takes by its own nature, milliseconds.
    pub(super) fn takes_ms(&self) -> u64 {
        match self {
            Request::Failover { within_ms, .. } => within_ms.unwrap_or(0),
            _ => 0,
        }
    }
}

/// Whether a person takes the loss of records upon them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Force {
    /// No.
    No,
    /// Yes.
    Yes,
}

/// What came of it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Done {
    /// It is agreed upon.
    Agreed,
    /// It was so already.
    Unchanged,
    /// This node leads.
    Leads {
        /// Who.
        node: NodeId,
        /// In which epoch.
        epoch: Epoch,
    },
    /// The answer to [`Request::Plan`].
    Plan(Box<Plan>),
}

/// Why nothing came of it.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum RequestError {
    /// The raft leader did not answer in time: it may be done or not.
    #[error("the control plane did not respond in time; the request may still take effect")]
    Unanswered,
    /// It does not fit what is agreed upon.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The members can't be changed so.
    #[error("{0}")]
    Members(String),
    /// Not a member.
    #[error("node {0} is not a member")]
    NoMember(NodeId),
    /// It does not hold data.
    #[error("node {0} holds no data")]
    Witness(NodeId),
    /// It leads.
    #[error("node {0} is already the leader")]
    LeadsAlready(NodeId),
    /// Who leads must be asked to stop first.
    #[error("node {0} cannot be removed while it is the leader or electable")]
    Needed(NodeId),
    /// The majority that is left would be too small.
    #[error("without node {0} the reachable voters would not form a majority")]
    Quorum(NodeId),
    /// Another one is under way.
    #[error("another failover is in progress")]
    Busy,
    /// Nobody is fit.
    #[error("cannot fail over: {0}")]
    NotFit(Lack),
    /// The leader leads on.
    #[error("node {0} could not take over in time; the leader is unchanged")]
    HandoverUndone(NodeId),
    /// The node is alone.
    #[error("this node is alone in its cluster")]
    Alone,
    /// There is nothing to be aborted.
    #[error("No failover in progress.")]
    NoFailover,
    /// The old leader leads no more.
    #[error("the failover cannot be aborted: the leader has already stepped down")]
    TooLate,
    /// Somebody did not want it any more.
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
