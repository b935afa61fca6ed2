//! The commands that change the member table, and the reasons for refusing them.

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;
use trefoil_cluster::memory::Shortfall;
use trefoil_cluster::state::NodeName;

use super::placement::N_MAX;
use super::{Endpoints, IDS_MAX, Member, NODES_MAX, ReplicaId, State};

const NAME_BYTES_MAX: usize = 64;

/// A node that wants to join.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Candidate {
    /// Its id, which is already on its disk.
    pub node: NodeId,
    /// Its region, or its own name in leaderless mode.
    pub name: String,
    /// The node's network addresses.
    pub endpoints: Endpoints,
}

impl Candidate {
    pub(super) fn to_member(&self, state: State) -> Result<Member, Refusal> {
        if !is_valid_name(&self.name) {
            return Err(Refusal::InvalidName);
        }
        let nodes = [(self.node, self.endpoints.clone())].into();
        Ok(Member { name: self.name.clone(), state, first_node: self.node, nodes })
    }
}

pub(super) fn is_valid_name(name: &str) -> bool {
    let is_label = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    name.len() <= NAME_BYTES_MAX && name.split('/').count() <= 2 && name.split('/').all(is_label)
}

/// The subject of a removal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Target {
    /// A whole region, or a leaderless node.
    Member(ReplicaId),
    /// One of several nodes in a region.
    Node(NodeId),
}

/// An entry of the membership log. New variants go at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Adds a member, or a node to an existing region.
    Join(Candidate),
    /// Records a node's new addresses.
    Announce(NodeId, Endpoints),
    /// Removes a running member once it has handed its data over.
    Drain(ReplicaId),
    /// Removes a member or a node at once. This is allowed during another change.
    Evict(Target),
    /// Evicts a member and reserves its shards for the next node that joins.
    Replace(ReplicaId),
    /// Sets the replication factor.
    SetN(u8),
    /// A node has completed its part of a phase.
    Done {
        /// The reporting node.
        node: NodeId,
        /// The phase's [`Round::step`](super::Round::step).
        step: u64,
    },
    /// Records a node's name.
    Name(NodeId, NodeName),
}

/// Why a membership request had no effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// Changes are made one at a time.
    #[error("another membership change is in progress ({0})")]
    Busy(String),
    /// The target does not exist or is ambiguous.
    #[error("no single member has this name, address or node id; see `trefoil cluster members`")]
    Unknown,
    /// The name is not usable.
    #[error(
        "a name consists of up to {NAME_BYTES_MAX} letters, digits and hyphens, optionally with a \
         `zone/` prefix"
    )]
    InvalidName,
    /// Typically a node that came back with an empty disk.
    #[error(
        "member {0} already has this name or address; if it lost its data, run `trefoil cluster \
         replace {0}`"
    )]
    Taken(String),
    /// A removed node cannot return.
    #[error("this node was removed from the cluster; to add it again, empty its data directory")]
    Removed,
    /// The data would be gone.
    #[error("the last active member of a cluster, or node of a region, cannot be removed")]
    Last,
    /// See [`NODES_MAX`].
    #[error("a cluster has at most {NODES_MAX} nodes")]
    Full,
    /// See [`IDS_MAX`].
    #[error("the cluster has used all {IDS_MAX} replica ids; restore a backup into a new cluster")]
    OutOfIds,
    /// Sharding is chosen at creation.
    #[error("n cannot be changed: this cluster was created to store every key on every member")]
    NotSharded,
    /// The replication factor is out of range.
    #[error("n must be a number from 2 to {N_MAX}")]
    InvalidN,
    /// The Raft group has no leader.
    #[error(
        "membership is frozen because no majority of the nodes is reachable; if the others are \
         lost for good, run `trefoil cluster remove --recover NAME...`"
    )]
    NoMajority,
    /// Unlike the other refusals, this one leaves the outcome open.
    #[error("the cluster did not confirm the change in time; it may still take effect")]
    TimedOut,
    /// Recovery would bypass a working Raft group.
    #[error("a majority of the nodes is reachable, so use --force instead of --recover")]
    HasMajority,
    /// Recovery needs every surviving node.
    #[error("node {0} is unreachable or still catching up; start it, or name it as lost too")]
    SurvivorMissing(NodeId),
    /// Evicting a running node could lose its latest writes.
    #[error("node {0} is still running; stop it first, or remove its member without --force")]
    Running(NodeId),
    /// The members have not reported their memory use yet.
    #[error("the members did not report their memory use in time; try again")]
    Measuring,
    /// A node would exceed its `maxmemory`.
    #[error("{0}")]
    NoRoom(Shortfall),
    /// Clients make calls that the cluster would refuse after the change.
    #[error(
        "with more nodes than n, calls on several hash slots can fail with CROSSSLOT, and {member} \
         has run one in the last 10 minutes: {call}. `trefoil status` lists their keys. Give them \
         a common {{tag}} and run CONFIG RESETSTAT on every node, or {force}"
    )]
    CrossSlot {
        /// The member that has run it.
        member: String,
        /// The name of the command.
        call: String,
        /// How to make the change anyway.
        force: &'static str,
    },
    /// A member that is down cannot be drained.
    #[error(
        "{0} is down and cannot hand over its data; start it, or use --force, which loses the \
         writes that only {0} holds"
    )]
    Down(String),
}
