//! The events of the control plane, and their log messages.

use std::fmt;

use trefoil_clock::{ClusterId, Epoch, NodeId, ShardId};

use crate::message::JoinRefused;
use crate::raft::Index;
use crate::stage::ElectionBlocker;
use crate::state::{Migration, PeerAddress, RevokeReason};

/// An event for the driver to log, count or act on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// An epoch was revoked.
    Revoked {
        /// The shard.
        shard: ShardId,
        /// The revoked epoch.
        epoch: Epoch,
        /// Its leader.
        leader: NodeId,
        /// The reason.
        reason: RevokeReason,
    },
    /// A new epoch was granted, possibly to the previous leader.
    Granted {
        /// The shard.
        shard: ShardId,
        /// The new epoch.
        epoch: Epoch,
        /// The previous leader.
        from: NodeId,
        /// The new leader.
        to: NodeId,
    },
    /// No node can be elected yet. The Raft leader reports this whenever the reason changes.
    ElectionWaits {
        /// The shard.
        shard: ShardId,
        /// The reason.
        blocker: ElectionBlocker,
    },
    /// The elected node may lack acknowledged writes.
    MayLack {
        /// The shard.
        shard: ShardId,
        /// The elected node.
        node: NodeId,
        /// The number of the previous leader's records that it is known to lack.
        records: u64,
    },
    /// The leader is unreachable, and the failover is delayed because of recent ones.
    Damped {
        /// The shard.
        shard: ShardId,
        /// The remaining delay.
        hold_ms: u64,
    },
    /// A handover has failed, and the leader continues.
    HandoverUndone {
        /// The shard.
        shard: ShardId,
        /// The intended successor.
        to: NodeId,
    },
    /// A migration has committed.
    SlotsMoved(Migration),
    /// A migration has failed for this reason. It will be tried again.
    MigrationAborted(Migration, String),
    /// A drained shard has been removed.
    ShardRemoved(ShardId),
    /// A shard was given up.
    ShardReplaced {
        /// The lost shard.
        lost: ShardId,
        /// The new owner of its slots.
        heir: ShardId,
    },
    /// The Raft leader has started a handover because of the placement policies.
    Placing {
        /// The shard.
        shard: ShardId,
        /// The better placed node.
        to: NodeId,
    },
    /// A node has become a member.
    MemberJoined(NodeId),
    /// A member has restarted or changed its address.
    MemberStarted(NodeId),
    /// A member was removed.
    MemberLeft(NodeId),
    /// A node has become a voter.
    VoterAdded(NodeId),
    /// A node is no longer a voter.
    VoterRemoved(NodeId),
    /// An electable node has taken over another node's vote. The data leader should drop the old
    /// node from the electable set, unless it is connected.
    Replaced {
        /// The former voter.
        node: NodeId,
        /// Its successor.
        by: NodeId,
    },
    /// The cluster was recovered, or has replaced a shard, without this node. It must never serve
    /// again.
    Fenced {
        /// A member of the recovered cluster.
        by: PeerAddress,
    },
    /// A member runs from an old copy of its data directory.
    OldCopy(OldCopy),
    /// This node has become the Raft leader.
    RaftLeader(NodeId),
    /// The cluster has refused this node's join.
    JoinRefused(JoinRefused),
    /// This release cannot decode the committed entry at this index, so the node has stopped taking
    /// part.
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
            Event::ElectionWaits { shard, blocker } => {
                write!(f, "shard {}: the election is waiting: {blocker}", shard.0)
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
            Event::ShardReplaced { lost, heir } => {
                write!(f, "shard {} was given up; shard {} has its slots", lost.0, heir.0)
            }
            Event::Placing { shard, to } => write!(
                f,
                "shard {}: handing over to node {to}, which leader-zones or replica-priority prefers",
                shard.0
            ),
            Event::MemberJoined(node) => write!(f, "node {node} joined"),
            Event::MemberStarted(node) => write!(f, "node {node} restarted"),
            Event::MemberLeft(node) => write!(f, "node {node} left"),
            Event::VoterAdded(node) => write!(f, "node {node} is now a voter"),
            Event::VoterRemoved(node) => write!(f, "node {node} is no longer a voter"),
            Event::Replaced { node, by } => write!(f, "node {by} has replaced node {node}"),
            Event::Fenced { by } => write!(
                f,
                "the cluster at {by} was recovered without this node, or has replaced its shard"
            ),
            Event::OldCopy(copy) => copy.fmt(f),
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

/// Which member runs from an old copy of its data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OldCopy {
    /// That one. It has less of the control log than it had synced, so its votes and reports are
    /// ignored.
    Other(NodeId),
    /// This node, which is the only voter in the copy. It has stopped taking part.
    Own,
    /// That one or this node. They have committed different entries.
    Either(NodeId),
}

impl fmt::Display for OldCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OldCopy::Other(node) => write!(
                f,
                "ignoring node {node}: its data directory is an old copy; remove the node and \
                 start it with an empty directory"
            ),
            OldCopy::Own => f.write_str(
                "this node's data directory is an old copy; stop the node, keep the directory for \
                 any writes that it has taken, and replace it with an empty node. If the others \
                 have no leader, first run `trefoil cluster recover` on one of them",
            ),
            OldCopy::Either(node) => write!(
                f,
                "split brain: node {node} has another history of the cluster, so its data \
                 directory or this node's is an old copy"
            ),
        }
    }
}
