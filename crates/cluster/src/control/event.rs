//! What happened, for people: to be logged, counted, published.

use std::fmt;

use trefoil_clock::{ClusterId, Epoch, NodeId, ShardId};

use crate::controller::Lack;
use crate::message::JoinRefused;
use crate::raft::Index;
use crate::state::{Migration, PeerAddress, RevokeReason};

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A leader leads no more.
    Revoked {
        /// Of which shard.
        shard: ShardId,
        /// In which epoch it led.
        epoch: Epoch,
        /// Who.
        leader: NodeId,
        /// Why.
        reason: RevokeReason,
    },
    /// Another one leads, or the same one again, in a new epoch.
    Granted {
        /// Which shard.
        shard: ShardId,
        /// The new epoch.
        epoch: Epoch,
        /// Who led in the one before.
        from: NodeId,
        /// Who leads.
        to: NodeId,
    },
    /// Nobody can be elected yet. Said by the raft leader when the reason is another one than before.
    ElectionWaits {
        /// Of which shard.
        shard: ShardId,
        /// Why.
        lack: Lack,
    },
    /// A leader is elected that may lack what was acknowledged.
    MayLack {
        /// Of which shard.
        shard: ShardId,
        /// Who.
        node: NodeId,
        /// Records that the leader before it is known to have had and this one lacks.
        records: u64,
    },
    /// The leader is silent, but there were too many failovers lately.
    Damped {
        /// Of which shard.
        shard: ShardId,
        /// For how long it waits.
        hold_ms: u64,
    },
    /// A leader could not hand over in time, and leads on.
    HandoverUndone {
        /// Of which shard.
        shard: ShardId,
        /// Who was to lead.
        to: NodeId,
    },
    /// A migration has committed.
    SlotsMoved(Migration),
    /// A migration has failed for this reason. It will be tried again.
    MigrationAborted(Migration, String),
    /// A drained shard has been removed.
    ShardRemoved(ShardId),
    /// A node belongs to the cluster.
    MemberJoined(NodeId),
    /// A member has started again, or moved.
    MemberStarted(NodeId),
    /// A node belongs to the cluster no more.
    MemberLeft(NodeId),
    /// A node votes.
    VoterAdded(NodeId),
    /// A node votes no more.
    VoterRemoved(NodeId),
    /// An electable node has taken over an unreachable node's vote. The data leader should drop the
    /// old node from the electable set, unless it is connected again.
    Replaced {
        /// The former voter.
        node: NodeId,
        /// Its successor.
        by: NodeId,
    },
    /// The cluster was recovered without this node, which must never serve again.
    Fenced {
        /// A member of the recovered cluster.
        by: PeerAddress,
    },
    /// A member has less of the control log than it had: its votes and reports count for nothing here.
    OldCopy(NodeId),
    /// This node leads the control plane.
    RaftLeader(NodeId),
    /// This node is not taken in.
    JoinRefused(JoinRefused),
    /// Another release agreed upon something that this one can't read: it takes part no more.
    Unreadable(Index),
    /// This lone node has replaced a member of an existing cluster. It must stop serving at once.
    Rejoining {
        /// The cluster that it joins.
        cluster: ClusterId,
        /// The member that reached it.
        member: PeerAddress,
    },
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Event::Revoked { shard, epoch, leader, reason } => write!(
                f,
                "shard {}: node {leader} is no longer the leader of epoch {epoch}: {reason}",
                shard.0
            ),
            Event::Granted { shard, epoch, from, to } => {
                write!(f, "shard {}: node {to} leads in epoch {epoch}, after node {from}", shard.0)
            }
            Event::ElectionWaits { shard, lack } => {
                write!(f, "shard {}: the election is waiting: {lack}", shard.0)
            }
            Event::MayLack { shard, node, records } => write!(
                f,
                "shard {}: node {node} was elected but may lack acknowledged writes; at least \
                 {records} records are missing",
                shard.0
            ),
            Event::Damped { shard, hold_ms } => write!(
                f,
                "shard {}: the leader is unreachable; delaying failover by {hold_ms} ms \
                 because of repeated failovers",
                shard.0
            ),
            Event::HandoverUndone { shard, to } => {
                write!(f, "shard {}: node {to} could not take over in time", shard.0)
            }
            Event::SlotsMoved(migration) => write!(f, "moved {migration}"),
            Event::MigrationAborted(migration, why) => write!(f, "cannot move {migration}: {why}"),
            Event::ShardRemoved(shard) => write!(f, "shard {} was removed", shard.0),
            Event::MemberJoined(node) => write!(f, "node {node} joined"),
            Event::MemberStarted(node) => write!(f, "node {node} restarted"),
            Event::MemberLeft(node) => write!(f, "node {node} left"),
            Event::VoterAdded(node) => write!(f, "node {node} is now a voter"),
            Event::VoterRemoved(node) => write!(f, "node {node} is no longer a voter"),
            Event::Replaced { node, by } => write!(f, "node {by} has replaced node {node}"),
            Event::Fenced { by } => {
                write!(f, "the cluster at {by} was recovered without this node")
            }
            Event::OldCopy(node) => write!(
                f,
                "ignoring node {node}: its data directory is an old copy; remove the node and \
                 start it with an empty directory"
            ),
            Event::RaftLeader(node) => write!(f, "node {node} leads the control plane"),
            Event::JoinRefused(why) => write!(f, "the cluster refused to admit this node: {why}"),
            Event::Rejoining { cluster, member } => write!(
                f,
                "cluster {cluster} (at {member}) has a member at this node's address; this node \
                 stops serving and rejoins it. `trefoil diverged list` shows any writes that it took"
            ),
            Event::Unreadable(at) => write!(
                f,
                "control log entry {} was written by a newer release: upgrade this node so \
                 that it can take part again",
                at.0
            ),
        }
    }
}
