//! The messages between the control planes of two nodes, one in each datagram.
//!
//! Messages may be lost, duplicated or reordered, so a sender that needs a reply retries. The
//! transport authenticates datagrams, which shows that the sender is a member or a joining node. A
//! datagram may still be malformed, or come from an earlier process or another cluster, so the
//! receiver validates it. postcard encodes variants and fields by position: do not reorder them.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use trefoil_clock::{ClusterId, Epoch, Lsn, NodeId, Position, ShardId, SortedSet};

use crate::memory::{Memory, Shortfall};
use crate::raft;
use crate::request::{Done, Request, RequestError, RequestId};
use crate::state::{Incarnation, Member, NodeName, PeerAddress, Region, ResignReason};

/// The first byte of a datagram. Other values belong to incompatible releases.
const VERSION: u8 = 2;
/// The largest datagram, in bytes.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 32 << 20;

/// A message with its envelope.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Datagram {
    /// The sender's cluster. A joining node names the cluster of one that it is leaving.
    pub(crate) cluster: ClusterId,
    /// That cluster's incarnation, once the sender knows it.
    pub(crate) incarnation: Option<Incarnation>,
    /// The sender.
    pub(crate) from: NodeId,
    /// The intended receiver, if the sender knows it. Another node may have taken over its address.
    pub(crate) to: Option<NodeId>,
    /// The highest control log index that the sender has had on disk since it started.
    pub(crate) synced: raft::Index,
    /// The content.
    pub(crate) message: Message,
}

/// The content of a datagram.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// A message between two Raft instances.
    Raft {
        message: raft::Message,
        /// The index that the recipient is known to have synced. A recipient with less was restored
        /// from an old copy. It drops the message, because catching up would hide that.
        known_synced: raft::Index,
    },
    /// Leader to voters: requests a lease renewal.
    Renew(Renew),
    /// Voter to leader: grants the renewal.
    Renewed(Renewed),
    /// Voter to Raft leader: the time since the voter last renewed a shard's lease.
    Silence(Silence),
    /// Member to Raft leader: the member's replication state.
    Report(Report),
    /// Leader to Raft leader: the leader has given up its lease.
    Resign(Resign),
    /// Raft leader to leader: starts, continues or aborts a planned handover.
    Handover(Handover),
    /// Leader to Raft leader: the handover failed, and the leader continues.
    HandoverFailed(HandoverFailed),
    /// Node to member: requests admission, or registers a restart.
    Join(Join),
    /// Raft leader to node: the node is a member.
    Joined,
    /// Member to joining node: the Raft leader's address.
    Redirect(PeerAddress),
    /// Raft leader to node: the join is refused.
    JoinRefused(JoinRefused),
    /// Member to Raft leader: a request.
    Ask {
        /// The id by which retries are deduplicated.
        id: RequestId,
        /// The shard's epoch when the request was made. A failover request is complete once a later
        /// epoch is granted, so a retry does not cause a second failover.
        epoch: Epoch,
        /// The request.
        request: Request,
    },
    /// Raft leader to member: the response to a request.
    Answer {
        /// The request's id.
        id: RequestId,
        /// Its result.
        result: Result<Done, RequestError>,
    },
    /// A lone node to a member of another cluster that sends to its address.
    Alone {
        /// The peer address that the lone node announces.
        address: PeerAddress,
        /// When its data directory was created, in Unix milliseconds.
        created_ms: u64,
    },
    /// The reply to `Alone`: this node replaces a member and has to join.
    Rejoin(NodeId),
    /// The Raft leader to a learner: no vote has to be handed over to it.
    StaysLearner {
        /// The generation of the learner's process that this applies to.
        generation: u64,
    },
    /// The reply to any message from an earlier incarnation of the cluster, or from a node of a
    /// shard that was given up.
    Fenced,
    /// Member to Raft leader.
    Memory(Memory),
    /// A new node's `maxmemory`, sent before each `Join`.
    Limit(u64),
    /// Member to Raft leader, with each report while the changes feed still needs its shard's log.
    UnreadChanges,
    /// A new node's configured name, sent before each `Join`.
    Name(NodeName),
    /// Raft leader to a node that claims to be a member: the state at this committed index lacks
    /// it. Unlike the refusal, this lets the node rule out a deposed leader that never knew it.
    Removed(raft::Index),
    /// One [`Message::Silence`] for each of several shards.
    Silences(Vec<Silence>),
    /// Like `Join`, from a new node that replaces this damaged member.
    JoinReplacing(Join, NodeId),
    /// Member to sole voter, or Raft leader to silent member.
    Checkpoint(Checkpoint),
    /// Follower to Raft leader, with each report while its replication link is silent.
    LinkSilent,
}

/// A committed entry of the sender's control log. See `control::lineage`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) at: raft::LogPosition,
    /// The receiver's generation as of that entry, if it was a member.
    pub(crate) generation: Option<u64>,
    /// If the sender leads Raft: the entry with its committed configuration.
    pub(crate) configured_at: Option<raft::Index>,
}

/// A request to renew a lease. See the `lease` module.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Renew {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    /// The generation of the leader's process.
    pub(crate) generation: u64,
    /// Increases with each request of that process.
    pub(crate) id: u64,
    /// The leader's clock when it sent the request. The voter echoes it and never interprets it.
    pub(crate) sent_ms: u64,
    /// The leader's Raft configuration. A voter with a different one does not respond.
    pub(crate) voters: raft::Quorum,
    /// The end of the leader's log.
    pub(crate) end: Position,
}

/// A voter's renewal, which echoes the fields of the [`Renew`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Renewed {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    pub(crate) generation: u64,
    pub(crate) id: u64,
    pub(crate) sent_ms: u64,
}

/// A voter's input to failure detection for one shard's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Silence {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    /// At least `failover-timeout` if the leader has closed its connection.
    pub(crate) silent_ms: u64,
    /// The highest log end that the leader has reported to this voter.
    pub(crate) leader_end: Position,
}

/// A member's replication state. `LocalReport` describes the fields that come from the replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) shard: ShardId,
    /// The generation of the member's process.
    pub(crate) generation: u64,
    /// Increases with each report of that process.
    pub(crate) seq: u64,
    /// The last control log entry that the member has applied.
    pub(crate) index: raft::Index,
    pub(crate) led: Option<Epoch>,
    /// The member accepts no more records of this epoch or an older one.
    pub(crate) fenced: Option<Epoch>,
    pub(crate) end: Position,
    pub(crate) applied: Lsn,
    /// The member has every record up to `end`.
    pub(crate) whole: bool,
    /// The member still has every record that it has acknowledged.
    pub(crate) intact: bool,
    /// Its disk and event loop are healthy.
    pub(crate) healthy: bool,
    /// On a leader: the electable followers that have nearly caught up.
    pub(crate) caught_up: SortedSet<NodeId>,
}

/// A leader's promise never to acknowledge another write in `epoch` (ADR 18).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Resign {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    pub(crate) generation: u64,
    /// No record after this was acknowledged in the epoch. That holds only for a handover or a
    /// shutdown: a restarted leader may have lost its log's tail, and a stuck one cannot tell.
    pub(crate) end: Position,
    /// The requested successor, if any.
    pub(crate) to: Option<NodeId>,
    pub(crate) reason: ResignReason,
}

/// An order to hand leadership to `to`. `within_ms` is the time left, and 0 aborts the handover.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    /// The operator's request. Retransmissions carry the same id.
    pub(crate) id: RequestId,
    pub(crate) to: NodeId,
    pub(crate) within_ms: u64,
}

/// The leader's notice that it has abandoned the handover `id`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HandoverFailed {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    pub(crate) id: RequestId,
}

/// A node's request to store its member record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) member: Member,
    pub(crate) admission: Admission,
    /// The shard that a new data node asks for, or [`BY_NAME`](crate::sharding::BY_NAME).
    pub(crate) shard: Option<ShardId>,
}

/// Whether a joining node claims to be a member already.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Admission {
    /// The node has discarded its control log.
    New,
    /// The node is a member that has restarted.
    Known,
    /// Like `New`, from a node that is configured for a region.
    NewInRegion(Region),
}

/// Why a node is not admitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub enum JoinRefused {
    /// A voter has discarded its control log. Having forgotten its votes, it could help to elect
    /// two leaders.
    #[error("this node is still a voter: remove it from the cluster before it rejoins")]
    Voter,
    /// The node was removed from the cluster.
    #[error("this node was removed from the cluster")]
    Removed,
    /// A later process of the same node has registered.
    #[error("the cluster knows a newer generation of this node")]
    OldGeneration,
    /// The node had synced the control log up to this index, and now has less.
    #[error(
        "this node's data directory is an old copy and lacks its later votes; remove the node \
         from the cluster and start it with an empty directory"
    )]
    OldCopy(raft::Index),
    /// The cluster has [`MEMBERS_MAX`](crate::state::MEMBERS_MAX) members.
    #[error("the cluster has reached its member limit")]
    Full,
    /// Its topology flags differ from the cluster's, so it could not take over as leader.
    #[error(
        "its --mode, --region, --regions or --n differ from the cluster's; start it in an empty directory \
         with the same values as the node that it joins. To change a cluster's mode, move its data into \
         a new one with `trefoil migrate`"
    )]
    OtherRegion,
    /// The shard that it asks for does not exist or is being removed.
    #[error(
        "the cluster has no shard {0} that takes nodes; omit --shard, or run `trefoil cluster \
         add-shard`"
    )]
    NoShard(u32),
    /// Never sent. It keeps the numbers of the later variants, which postcard encodes.
    #[error("the Raft leader gave no reason")]
    Reserved,
    /// Under `cross-zone`, it has no zone or has changed it.
    #[error(
        "acks is cross-zone, so every data node needs a --zone and must keep its --zone and \
         --region; to move a node, remove it and join it with an empty directory"
    )]
    Zone,
    /// Its leader's data exceeds the limit that it has sent.
    #[error("{}", Shortfall::of_joiner(*.needs, *.limit))]
    NoRoom {
        /// The size of the data, in bytes.
        needs: u64,
        /// Its `maxmemory`.
        limit: u64,
    },
    /// This member has the node's configured name, and has responded recently.
    #[error(
        "node {0} has the same node-name and is still running; this node replaces it once it has \
         stopped. To add a node, give it another name"
    )]
    NameTaken(NodeId),
    /// Under `shard by-name`, it is the first of its group, and all shards have nodes.
    #[error(
        "this node's name starts a new shard, but there is no empty one; run `trefoil cluster add-shard`"
    )]
    NoEmptyShard,
}

/// Why a datagram cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(crate) enum DecodeError {
    /// It exceeds [`DATAGRAM_BYTES_MAX`].
    #[error("a datagram of {0} bytes exceeds the size limit")]
    TooLong(usize),
    /// It has another version byte.
    #[error("unsupported datagram version {0}")]
    Version(u8),
    /// It is empty, invalid or has trailing bytes.
    #[error("malformed datagram")]
    Malformed,
}

impl Datagram {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(VERSION, self)).expect("a message has nothing that cannot be encoded")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Datagram, DecodeError> {
        if bytes.len() > DATAGRAM_BYTES_MAX {
            return Err(DecodeError::TooLong(bytes.len()));
        }
        let (&version, rest) = bytes.split_first().ok_or(DecodeError::Malformed)?;
        if version != VERSION {
            return Err(DecodeError::Version(version));
        }
        match postcard::take_from_bytes(rest) {
            Ok((datagram, [])) => Ok(datagram),
            _ => Err(DecodeError::Malformed),
        }
    }
}
