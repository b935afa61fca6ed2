//! The commands in the Raft log. postcard encodes variants by position, so new ones go last.

use std::fmt;

use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, NodeId, ShardId, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{KeyspacePolicy, Member, NodeName, ShardCommand};
use crate::raft::Index;

/// A change of the replicated state. Commands that affect safety carry the epoch, generation or
/// version that they were based on, so a late one is refused instead of undoing a newer change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster. The founder leads in the epoch that it had reached as a standalone
    /// node.
    Found {
        /// The founder.
        member: Member,
        /// The first shard.
        shard: ShardId,
        /// The founder's epoch.
        epoch: Epoch,
        /// The policy of the keyspace `default`.
        policy: KeyspacePolicy,
    },
    /// Records an epoch that a founder without other members has started by itself.
    Advance {
        /// The founder's shard.
        shard: ShardId,
        /// The new epoch.
        epoch: Epoch,
    },
    /// Adds a member, or updates its record after a restart or a change of address.
    Join(Member),
    /// Removes a member that is not electable.
    Leave(NodeId),
    /// Sets a keyspace's policy at an operator's request.
    SetPolicy {
        /// The keyspace's name.
        keyspace: String,
        /// The complete new policy.
        policy: KeyspacePolicy,
    },
    /// Replaces a shard's electable set and `acks` rule at its leader's request. Elections use them
    /// as soon as this commits. The leader satisfies both the old and the new ones until it learns
    /// of the commit (rule 10).
    Electable {
        /// The shard.
        shard: ShardId,
        /// The leader's epoch.
        epoch: Epoch,
        /// The generation of the leader's process. A proposal from an earlier process is refused.
        generation: u64,
        /// The shard's version plus one, so that a duplicate is refused.
        version: u64,
        /// The new set, including the leader.
        electable: SortedSet<NodeId>,
        /// The new rule.
        acks: Acks,
    },
    /// Sets the target number of voters.
    SetVoters(u8),
    /// Bars a member from voting.
    Bar(NodeId),
    /// Allows a barred member to vote again.
    Unbar(NodeId),
    /// Ends an epoch. A voter stops renewing its lease on appending this entry (rule 11).
    Revoke {
        /// The shard.
        shard: ShardId,
        /// The epoch to end.
        epoch: Epoch,
        /// The reason, for logs and failover damping.
        reason: RevokeReason,
    },
    /// Starts the next epoch with an electable node as leader.
    Grant {
        /// The shard.
        shard: ShardId,
        /// The revoked epoch plus one.
        epoch: Epoch,
        /// The new leader.
        leader: NodeId,
        /// The process whose report won the election. A later process may have lost records.
        generation: u64,
    },
    /// Records that members have synced the control log up to an index. It is proposed
    /// periodically, so that a disk restored from an old copy can be detected.
    Synced {
        /// A committed index, which no node will truncate.
        upto: Index,
        /// The members that have synced it.
        nodes: SortedSet<NodeId>,
    },
    /// A new data node joins this shard of a sharded cluster. A shard's first node leads it.
    JoinShard(Member, ShardId),
    /// A change of the shards or the slot map.
    Shards(ShardCommand),
    /// Sets `failover-timeout`, in milliseconds.
    SetFailoverTimeout(u64),
    /// No lease is based on a timeout from before this change of `failover-timeout` any more.
    SettleTimers {
        /// The number of the change.
        changes: u64,
    },
    /// Like `Grant`, with more of the election's result.
    Elect {
        /// The shard.
        shard: ShardId,
        /// The revoked epoch plus one.
        epoch: Epoch,
        /// The new leader.
        leader: NodeId,
        /// The process whose report won the election.
        generation: u64,
        /// The leader provably has every acknowledged write.
        is_lossless: bool,
        /// The leader accepts no writes, and hands over to a better placed node.
        is_interim: bool,
    },
    /// Makes the interim leader of this epoch an ordinary one.
    Confirm(ShardId, Epoch),
    /// Sets `leader-zones`.
    SetLeaderZones(Vec<String>),
    /// Records a member's `replica-priority`.
    SetPriority(NodeId, u64),
    /// Precedes a member's removal: the cluster stays managed even if only one member is left.
    StayManaged,
    /// Records a member's name.
    SetName(NodeId, NodeName),
    /// Like `JoinShard`, for a new node with a configured name. It supersedes the members that have
    /// this name.
    JoinNamed(Member, ShardId, NodeName),
    /// Like `JoinNamed`, but supersedes the member with this id.
    JoinReplacing(Member, ShardId, NodeId),
    /// Like `Grant`, for a failover that an operator has forced while no electable node is left.
    /// The new leader becomes the only electable node.
    Impose {
        /// The shard.
        shard: ShardId,
        /// The revoked epoch plus one.
        epoch: Epoch,
        /// The new leader.
        leader: NodeId,
        /// The process whose report won the election.
        generation: u64,
    },
}

/// Why an epoch was revoked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RevokeReason {
    /// A majority of the voters saw the leader crash, or had no renewal request for
    /// `failover-timeout`.
    Silent,
    /// The leader resigned.
    Resigned(ResignReason),
    /// An operator requested a failover, and the leader did not hand over.
    Forced,
    /// The leader held its lease, but its log did not reach the followers.
    Stranded,
}

/// Why a leader gives up its lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ResignReason {
    /// A planned handover: the successor has all records.
    Asked,
    /// The process is shutting down.
    Stopping,
    /// Its disk is slow or failing.
    SickDisk,
    /// Its event loop has stalled.
    StalledLoop,
    /// It has restarted and may lack acknowledged records, or it failed to start leading.
    Unclean,
}

impl fmt::Display for RevokeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RevokeReason::Silent => "it was unreachable",
            RevokeReason::Resigned(ResignReason::Asked) => "a handover was requested",
            RevokeReason::Resigned(ResignReason::Stopping) => "it is shutting down",
            RevokeReason::Resigned(ResignReason::SickDisk) => "its disk is failing",
            RevokeReason::Resigned(ResignReason::StalledLoop) => "its event loop stalled",
            RevokeReason::Resigned(ResignReason::Unclean) => {
                "it did not shut down cleanly, or could not lead"
            }
            RevokeReason::Stranded => "its log did not reach its followers",
            RevokeReason::Forced => "an operator forced a failover",
        })
    }
}

impl Command {
    /// The member record that the command stores, if any.
    #[must_use]
    pub fn member(&self) -> Option<&Member> {
        match self {
            Command::Join(member) | Command::JoinShard(member, _) => Some(member),
            Command::JoinNamed(member, ..) | Command::JoinReplacing(member, ..) => Some(member),
            _ => None,
        }
    }

    /// Encodes the command for a log entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a command has nothing that cannot be encoded")
    }

    /// Decodes a log entry.
    ///
    /// # Errors
    /// This release does not know the command.
    pub fn decode(bytes: &[u8]) -> Result<Command, trefoil_consensus::DecodeError> {
        postcard::from_bytes(bytes)
    }
}
