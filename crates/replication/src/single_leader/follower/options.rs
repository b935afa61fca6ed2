//! A follower's options, initial log state and reported state.

use trefoil_clock::{ClusterId, EpochTable, Lsn, NodeId, Position, ShardId};
use trefoil_wire::peer::SnapshotId;

/// Settings of a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerOptions {
    /// This node.
    pub node: NodeId,
    /// The cluster that its history belongs to.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// An operator allowed the leader's history to replace the local one. Cleared once a leader is
    /// accepted.
    pub adopts: bool,
    /// This node's client port.
    pub client_port: u16,
    /// The link is closed after this long without a message.
    pub link_timeout_ms: u64,
}

/// The state of a follower's log and store at startup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FollowerLog {
    /// The last record.
    pub end: Position,
    /// The epoch table.
    pub epochs: EpochTable,
    /// The last record synced.
    pub flushed: Lsn,
    /// The last record applied to the store.
    pub applied: Lsn,
    /// The last record known to be committed by members' acknowledgements. It must not be
    /// truncated.
    pub safe: Lsn,
    /// The end LSN of a loaded snapshot. The data is inconsistent until the log reaches it, so zero
    /// or any value up to `end` means that the data is consistent.
    pub whole_from: Lsn,
    /// Reads wait until this record is committed, because recovery may have replayed uncommitted
    /// records.
    pub needs_commit_to: Lsn,
    /// The snapshot of an interrupted transfer, and the bytes already downloaded.
    pub partial: Option<(SnapshotId, u64)>,
}

/// The state of a node after a snapshot install.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Installed {
    /// The snapshot's start, from which the log continues.
    pub end: Position,
    /// The epoch table.
    pub epochs: EpochTable,
    /// The last record applied to the store.
    pub applied: Lsn,
}

/// A follower's current activity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FollowerState {
    /// The follower has no link to a leader.
    Detached,
    /// It has asked to follow and awaits the reply.
    Asking,
    /// It is receiving records.
    Streaming,
    /// It is truncating its log.
    Cutting,
    /// It is downloading a snapshot.
    Fetching {
        /// Bytes written.
        written: u64,
        /// The snapshot's size.
        bytes: u64,
    },
    /// It is loading a snapshot.
    Installing,
    /// It is sending its log tail to a recovering leader.
    GivingTail,
}
