//! One node's view of the control plane, for status commands.

use trefoil_clock::{NodeId, ShardId, SortedMap, SortedSet};

use crate::controller::Stage;
use crate::raft::{Index, Term};
use crate::state::{ControlState, Delays};

/// A copy of the replicated state, with this node's view of Raft and of its lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlView {
    /// This node.
    pub own: NodeId,
    /// This node's shard.
    pub shard: ShardId,
    /// The committed state that this node has applied.
    pub state: ControlState,
    /// The Raft leader, if it is known.
    pub raft_leader: Option<NodeId>,
    /// The current Raft term.
    pub term: Term,
    /// The last entry that `state` includes.
    pub index: Index,
    /// The voters. During joint consensus, these are the outgoing ones.
    pub voters: SortedSet<NodeId>,
    /// The members that receive the log without voting.
    pub learners: SortedSet<NodeId>,
    /// Whether this node has just started and may still have to take over another node's vote, or
    /// its place in the electable set.
    pub awaits_vote: bool,
    /// On the Raft leader: the time since each other member last responded.
    pub silent_ms: SortedMap<NodeId, u64>,
    /// On the Raft leader: the failover state of this node's shard.
    pub stage: Option<Stage>,
    /// The time until which the next automatic failover is delayed, on the driver's clock.
    pub damped_until_ms: Option<u64>,
    /// The nodes of this node's shard that were recently deposed because their log did not reach
    /// their followers.
    pub stranded: Vec<NodeId>,
    /// The expiry of this node's lease, on the driver's clock; 0 if it has none.
    pub lease_until_ms: u64,
    /// The delays that this node has measured.
    pub delays: Delays,
}
