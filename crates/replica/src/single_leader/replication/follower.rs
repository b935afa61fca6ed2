//! The state of replication links, for ROLE, INFO, REPLICATION LAG and metrics.

use std::net::IpAddr;

use trefoil_clock::{Lsn, NodeId};
pub use trefoil_replication::single_leader::SyncProgress;

/// The leader's view of one follower.
#[derive(Clone, PartialEq, Debug)]
pub struct FollowerRow {
    /// The follower's id.
    pub node: NodeId,
    /// The source address of its link, also taken as its client address.
    pub ip: Option<IpAddr>,
    /// Its client port.
    pub port: u16,
    /// Its replication state.
    pub state: FollowerState,
    /// Whether its acknowledgements count (it is in the electable set).
    pub is_member: bool,
    /// Whether it is a read replica, whose acknowledgements never count.
    pub is_read_replica: bool,
    /// Whether it has reported its position to this leader. Until then, the positions are 0.
    pub has_position: bool,
    /// The last record sent to it.
    pub sent: Lsn,
    /// The last record that it has written to its operating system.
    pub received: Lsn,
    /// The last record that it has synced.
    pub flushed: Lsn,
    /// The last record visible to its readers.
    pub applied: Lsn,
    /// The number of records that it has not applied. Reports use [`FollowerRow::backlog`].
    pub lag_records: u64,
    /// The estimated size of those records.
    pub lag_bytes: u64,
    /// The maximum age of its visible data in milliseconds, measured by heartbeats. It keeps
    /// rising without a link. `None` until the follower has answered one of this leader's.
    pub lag_ms: Option<u64>,
    /// Whether its lag exceeds a `max-lag` threshold. Lagging followers are not recommended for
    /// reads.
    pub is_lagging: bool,
    /// Milliseconds since its last message, or `u64::MAX` if it has no link.
    pub silent_ms: u64,
    /// The measurements of its link.
    pub stats: LinkStats,
    /// The speed of its full sync.
    pub sync: Option<SyncProgress>,
}

/// The measurements of the connection on which this node sends its log to another.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LinkStats {
    /// The shortest recent round trip.
    pub round_trip_ms: Option<u64>,
    /// The bytes sent, before compression.
    pub uncompressed_bytes: u64,
    /// The bytes sent, after compression.
    pub sent_bytes: u64,
}

impl FollowerRow {
    /// The records and the bytes of log that it lacks, if that is known. A full sync replaces all.
    #[must_use]
    pub fn backlog(&self) -> Option<(u64, u64)> {
        let is_known = self.has_position || matches!(self.state, FollowerState::Snapshot { .. });
        is_known.then_some((self.lag_records, self.lag_bytes))
    }

    /// Whether it is a member and has caught up.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.is_member && self.state == FollowerState::Streaming
    }
}

/// More about a follower, which the leader refreshes ten times a second and not at every step.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FollowerDetails {
    /// Its `primary_slot_name`, or empty.
    pub slot_name: String,
    /// The age of the oldest record that it has not received; 0 if there is none.
    pub write_lag_ms: u64,
    /// The age of the oldest record that it has not flushed; 0 if there is none.
    pub flush_lag_ms: u64,
}

/// The state of a follower, as seen by its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FollowerState {
    /// It is receiving a snapshot.
    Snapshot {
        /// Bytes sent.
        sent: u64,
        /// The snapshot's size.
        bytes: u64,
    },
    /// It is receiving older records from the log.
    CatchingUp,
    /// It receives records as they are written.
    Streaming,
    /// It is disconnected.
    Detached,
    /// It lags beyond the retained log and needs a full sync.
    Lost,
}

impl FollowerState {
    /// Whether it is receiving records, so that its acknowledgements follow the writes.
    #[must_use]
    pub fn is_online(self) -> bool {
        matches!(self, FollowerState::CatchingUp | FollowerState::Streaming)
    }

    /// Whether it has a link.
    #[must_use]
    pub fn is_attached(self) -> bool {
        self.is_online() || matches!(self, FollowerState::Snapshot { .. })
    }

    /// The name that REPLICATION LAG shows.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            FollowerState::Snapshot { .. } => "snapshot",
            FollowerState::CatchingUp => "catching-up",
            FollowerState::Streaming => "streaming",
            FollowerState::Detached => "detached",
            FollowerState::Lost => "lost",
        }
    }
}

/// A follower's view of its leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderLink {
    /// Its client host, from REPLICAOF or as it advertises it.
    pub host: String,
    /// Its client port.
    pub port: u16,
    /// The state of the link.
    pub state: LinkState,
    /// Its node id, once known.
    pub node: Option<NodeId>,
    /// The last record that the leader is known to have.
    pub end: Lsn,
    /// When its last message arrived, in local Unix milliseconds. 0 means never.
    pub heard_ms: u64,
    /// Why the last attempt failed, for operators.
    pub trouble: Option<String>,
}

/// The state of a follower's link to its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkState {
    /// The follower is connecting.
    Connecting,
    /// A snapshot is being transferred or loaded.
    Loading {
        /// Bytes received.
        received: u64,
        /// The snapshot's size.
        bytes: u64,
    },
    /// Records are streaming.
    Streaming,
    /// The link is down and will be retried.
    Down,
}
