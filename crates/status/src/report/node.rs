//! Decodes a [`NodeStatus`] from the fields of INFO replication and the rows of REPLICATION LAG.

use std::net::SocketAddr;

use trefoil_clock::{ClusterId, Epoch, Lsn, NodeId};
use trefoil_replica::single_leader::replication::{
    FollowerRow, FollowerState, LeaderLink, LinkState, LinkStats, Role, SyncProgress,
};
use trefoil_replica::topology::{Mode, NodeKind, Topology};
use trefoil_wire::resp::client::Value;

use crate::merging::MergingStatus;
use crate::node::{AckStatus, NodeStatus, Peer, ROLES};
use crate::record::{Record, rows};

/// `None` unless a Trefoil node wrote `info`.
pub(super) fn decode_status(info: &Value, lag: &Value, keyspace: &Value) -> Option<NodeStatus> {
    let info = Record::new(info);
    let role_name = info.text("trefoil_role");
    let role = ROLES.into_iter().find(|it| it.name() == role_name).unwrap_or(Role::Following);
    // A leader that replicates a Redis server calls itself a slave.
    let has_source = info.get("source_state").is_some() && role != Role::Deposed;
    let is_master = info.text("role") == "master" || has_source;
    // The first row of a follower is about itself, and any others are about its read replicas.
    let rows = Vec::from_iter(rows(lag).into_iter().skip(usize::from(!is_master)));
    let merging = MergingStatus::decode(info);
    let kind = if role_name == "witness" { NodeKind::Witness } else { NodeKind::Data };
    let mode = match merging {
        None => Mode::SingleLeader,
        Some(_) if Record::new(keyspace).text("mode") == Mode::Leaderless.name() => {
            Mode::Leaderless
        }
        Some(_) => Mode::MultiLeader,
    };
    Some(NodeStatus {
        node: NodeId(id(info, "trefoil_node")?),
        cluster: ClusterId(id(info, "trefoil_cluster").unwrap_or(0)),
        epoch: Epoch(info.number("epoch").unwrap_or(0)),
        role,
        topology: Topology { kind, mode, ..Topology::default() },
        is_master,
        leader: leader(info).filter(|_| !is_master),
        followers: rows.iter().copied().filter_map(follower).collect(),
        acks: AckStatus {
            is_blocked: info.number("acks_blocked") == Some(1),
            is_degraded: info.number("acks_degraded") == Some(1),
            members: info.number("members").unwrap_or(0) as usize,
        },
        merging,
        peers: rows.iter().copied().filter_map(peer).collect(),
    })
}

fn id(record: Record<'_>, name: &str) -> Option<u128> {
    u128::from_str_radix(&record.text(name), 16).ok()
}

fn leader(info: Record<'_>) -> Option<LeaderLink> {
    let synced = info.number("master_sync_read_bytes").zip(info.number("master_sync_total_bytes"));
    Some(LeaderLink {
        host: info.said("master_host")?,
        port: info.number("master_port")?.try_into().ok()?,
        state: match synced {
            Some((received, bytes)) => LinkState::Loading { received, bytes },
            None if info.text("master_link_status") == "up" => LinkState::Streaming,
            None => LinkState::Down,
        },
        node: None,
        end: Lsn::ZERO,
        heard_ms: 0,
        trouble: info.said("master_link_trouble"),
    })
}

fn follower(row: Record<'_>) -> Option<FollowerRow> {
    use FollowerState::{CatchingUp, Detached, Lost, Snapshot, Streaming};
    let number = |name| row.number(name).unwrap_or(0);
    let address: Option<SocketAddr> = row.text("address").parse().ok();
    let snapshot =
        Snapshot { sent: number("snapshot-sent-bytes"), bytes: number("snapshot-bytes") };
    let mut states = [snapshot, Streaming, Detached, Lost].into_iter();
    Some(FollowerRow {
        node: NodeId(id(row, "node")?),
        ip: address.map(|address| address.ip()),
        port: address.map_or(0, |address| address.port()),
        state: states.find(|state| state.name() == row.text("state")).unwrap_or(CatchingUp),
        is_member: row.flag("member"),
        is_read_replica: false,
        has_position: row.number("lag-records").is_some(),
        sent: Lsn(number("sent-lsn")),
        received: Lsn(number("received-lsn")),
        flushed: Lsn(number("flushed-lsn")),
        applied: Lsn(number("applied-lsn")),
        lag_records: number("lag-records"),
        lag_bytes: number("lag-bytes"),
        lag_ms: row.number("lag-ms"),
        is_lagging: row.flag("lagging"),
        silent_ms: row.number("silent-ms").unwrap_or(u64::MAX),
        stats: stats(row),
        sync: row
            .number("snapshot-left-ms")
            .map(|left_ms| SyncProgress { rate: number("snapshot-bytes-per-second"), left_ms }),
    })
}

fn peer(row: Record<'_>) -> Option<Peer> {
    Some(Peer {
        name: row.said("region")?,
        is_up: row.text("state") == "streaming",
        last_error: row.said("trouble"),
        records: row.number("heard-records").unwrap_or(0),
        states: row.number("heard-states").unwrap_or(0),
        last_ms: row.number("heard-last-ms"),
        lag_ms: row.number("heard-lag-ms"),
        clock_ahead_ms: row.number("clock-ahead-ms"),
        unsent: row.number("lag-records"),
        stats: stats(row),
        ..Peer::default()
    })
}

fn stats(row: Record<'_>) -> LinkStats {
    LinkStats {
        round_trip_ms: row.number("round-trip-ms"),
        uncompressed_bytes: row.number("uncompressed-bytes").unwrap_or(0),
        sent_bytes: row.number("sent-bytes").unwrap_or(0),
    }
}
