//! Builds follower rows for tests.

use trefoil_clock::{Lsn, NodeId};

use super::{FollowerRow, FollowerState, LinkStats};

/// A non-member follower that has all records up to 10.
pub fn row(id: u128) -> FollowerRow {
    FollowerRow {
        node: NodeId(id),
        ip: Some([127, 0, 0, 1].into()),
        port: 7_000 + id as u16,
        state: FollowerState::Streaming,
        is_member: false,
        is_read_replica: false,
        has_position: true,
        sent: Lsn(10),
        received: Lsn(10),
        flushed: Lsn(10),
        applied: Lsn(10),
        lag_records: 0,
        lag_bytes: 0,
        lag_ms: Some(0),
        is_lagging: false,
        silent_ms: 0,
        stats: LinkStats::default(),
        sync: None,
    }
}
