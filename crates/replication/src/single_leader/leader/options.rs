//! A leader's options, initial state and log state.

use trefoil_clock::{ClusterId, EpochTable, Lsn, NodeId, Position, ShardId};
use trefoil_wire::peer::SnapshotId;

/// Settings of a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaderOptions {
    /// This node.
    pub node: NodeId,
    /// The cluster that its history belongs to.
    pub cluster: ClusterId,
    /// The shard.
    pub shard: ShardId,
    /// This node's client port.
    pub client_port: u16,
    /// The interval between heartbeats on each link.
    pub heartbeat_ms: u64,
    /// A link is closed after this long without a message. Must exceed twice `heartbeat_ms`.
    pub link_timeout_ms: u64,
    /// The initial limit on the bytes sent to one follower and not yet acknowledged as received.
    pub window_bytes: u64,
    /// The size to which that window can grow on a long link.
    pub window_bytes_max: u64,
    /// The byte limit of one [`super::LeaderAction::Stream`].
    pub stream_bytes_max: u64,
    /// The byte limit of one snapshot chunk.
    pub chunk_bytes_max: u64,
    /// Bytes of log retained for followers. A follower that lags further counts as lost.
    pub retained_bytes_max: u64,
    /// A snapshot transfer is aborted after this long without progress. An interrupted one may
    /// resume within the same time.
    pub transfer_timeout_ms: u64,
    /// The time that a follower has to load a fully downloaded snapshot.
    pub install_timeout_ms: u64,
    /// How many consecutive snapshots for a follower may turn out to be outdated.
    pub snapshot_retries_max: u32,
    /// A follower has caught up if it receives the backlog from the start of a round within this
    /// time.
    pub catch_up_round_ms: u64,
    /// A link that closes sooner than this counts as a flap. After three flaps, the node must back
    /// off.
    pub flap_ms: u64,
    /// The maximum backoff of a flapping node.
    pub flap_hold_max_ms: u64,
    /// A member that holds up writes for this long is dropped, if the policy allows that. `None`
    /// means never.
    pub absent_after_ms: Option<u64>,
    /// A detached node that is not a member is forgotten after this time.
    pub forget_after_ms: u64,
    /// With asynchronous commits, the maximum number of committed records that no member has
    /// (safety rule 8). `None` means no limit.
    pub max_loss: Option<u64>,
}

impl LeaderOptions {
    /// The default options for the given identity.
    #[must_use]
    pub fn new(node: NodeId, cluster: ClusterId, shard: ShardId) -> LeaderOptions {
        LeaderOptions {
            node,
            cluster,
            shard,
            client_port: 0,
            heartbeat_ms: 100,
            link_timeout_ms: 5_000,
            window_bytes: 4 << 20,
            window_bytes_max: 64 << 20,
            stream_bytes_max: 256 << 10,
            chunk_bytes_max: 128 << 10,
            retained_bytes_max: 1 << 30,
            transfer_timeout_ms: 60_000,
            install_timeout_ms: 600_000,
            snapshot_retries_max: 3,
            catch_up_round_ms: 1_000,
            flap_ms: 1_000,
            flap_hold_max_ms: 5_000,
            absent_after_ms: None,
            forget_after_ms: 3_600_000,
            max_loss: None,
        }
    }
}

/// The state of the leader's log. Byte offsets share one scale with an arbitrary zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogState {
    /// The last record written to the operating system, and so visible to a tail reader.
    pub end: Lsn,
    /// The last record that was synced. At most `end`.
    pub durable: Lsn,
    /// The record before the first one that the log still holds.
    pub floor: Lsn,
    /// The byte offset after `end`.
    pub end_bytes: u64,
    /// The byte offset after `floor`.
    pub floor_bytes: u64,
}

/// A leader's initial state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderStart {
    /// The epoch table. The last epoch is this node's own.
    pub epochs: EpochTable,
    /// Its log.
    pub log: LogState,
    /// The last record known to be committed.
    pub committed: Lsn,
    /// The electable set, as persisted; this node does not count.
    pub members: Vec<NodeId>,
}

/// A snapshot whose file is complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotReady {
    /// Its id.
    pub snapshot: SnapshotId,
    /// Records after this one are replayed from the log.
    pub start: Position,
    /// Nothing may be served until replay reaches this record.
    pub end: Lsn,
    /// The file's size.
    pub bytes: u64,
}
