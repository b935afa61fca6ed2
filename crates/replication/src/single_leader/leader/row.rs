//! A follower's status as the operator sees it: one row of REPLICATION LAG.

use trefoil_clock::{Lsn, NodeId};

use crate::single_leader::LinkId;

/// The leader's view of one follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerRow {
    /// The follower.
    pub node: NodeId,
    /// Its link, if it has one.
    pub link: Option<LinkId>,
    /// Whether it is in the electable set.
    pub member: bool,
    /// Whether it never becomes a member.
    pub read_replica: bool,
    /// Its replication state.
    pub state: RowState,
    /// Whether the positions below describe its log. They are 0 until it acknowledges a record.
    pub has_position: bool,
    /// The last record sent to it.
    pub sent: Lsn,
    /// The last record that it has written to its operating system.
    pub received: Lsn,
    /// The last record that it has synced.
    pub flushed: Lsn,
    /// The last record visible to its readers.
    pub applied: Lsn,
    /// The number of the leader's records that the follower has not applied.
    pub lag_records: u64,
    /// The size of those records, estimated from samples.
    pub lag_bytes: Option<u64>,
    /// The age of its visible data, or `None` before it has answered a heartbeat.
    pub lag_ms: Option<u64>,
    /// The client port that it reported.
    pub client_port: u16,
    /// The shortest recent round trip of its link.
    pub round_trip_ms: Option<u64>,
    /// The speed of its full sync.
    pub sync: Option<SyncProgress>,
}

/// The speed of a snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SyncProgress {
    /// The bytes of the file that the follower has recently stored per second.
    pub rate: u64,
    /// The time that the rest takes at that rate, without loading it.
    pub left_ms: u64,
}

/// The replication state in a [`FollowerRow`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowState {
    /// It has a link and has not been welcomed.
    Connecting,
    /// It is receiving or waiting for a snapshot.
    Snapshot {
        /// Bytes sent.
        sent: u64,
        /// The file's size, or 0 while the snapshot is being taken.
        bytes: u64,
    },
    /// It is receiving records and has not caught up yet.
    CatchingUp,
    /// It receives records as they are written.
    Streaming,
    /// It is disconnected, and the log no longer retains the records that it needs.
    Lost,
    /// It is disconnected.
    Gone,
}
