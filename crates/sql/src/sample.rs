//! Translates a node's status into PostgreSQL's terms.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::NodeId;
use trefoil_replica::Replica as Node;
use trefoil_replica::feed::change_slots::SlotStatus;
use trefoil_replica::single_leader::replication::{FollowerRow, FollowerState, LinkState, Role};
use trefoil_replication::single_leader::Acks;
use trefoil_status::{NodeStatus, Peer, Positions};

use crate::backend::{LogicalSlot, Receiver, Replica, ReplicaState, Slot, Status, SyncState};

/// The parameters in `pg_settings`. `primary_conninfo` would need the permission for CONFIG GET.
const SETTINGS: [&str; 5] = [
    "max_wal_senders",
    "primary_slot_name",
    "synchronous_commit",
    "synchronous_standby_names",
    "wal_level",
];

/// Samples a node for the views.
#[must_use]
pub fn sample(node: &Node, now_ms: u64) -> Status {
    let (status, positions) = (NodeStatus::of(node, now_ms), Positions::of(node));
    let is_leading = status.role == Role::Leading;
    let followers = status.followers.iter().map(|row| follower(node, row, now_ms));
    let peers = status.peers.iter().filter_map(|it| peer(node, it, &positions));
    let setting = |name: &'static str| {
        let text = trefoil_config::find(name.as_bytes())?.text(&node.settings);
        Some((name, String::from_utf8_lossy(&text).into_owned()))
    };
    Status {
        now_ms,
        is_in_recovery: !is_leading,
        applied: positions.last.0,
        flushed: positions.flushed.0,
        written: positions.written.0,
        applied_at_ms: Some(node.keyspace.sequencer().last().hlc.millis()).filter(|&ms| ms > 0),
        replicas: if is_leading { followers.chain(peers).collect() } else { Vec::new() },
        logical_slots: if is_leading { logical_slots(node) } else { Vec::new() },
        receiver: if is_leading { None } else { receiver(node, &status) },
        settings: SETTINGS.into_iter().filter_map(setting).collect(),
    }
}

fn logical_slots(node: &Node) -> Vec<LogicalSlot> {
    let limit = node.settings.replication.changes_max_retained_log.load(Relaxed);
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let slot = |it: SlotStatus| LogicalSlot {
        name: it.slot.name,
        confirmed: it.position.0,
        state: it.state,
        safe_bytes: limit.saturating_sub_unsigned(it.lag_bytes),
    };
    node.change_slot_statuses().into_iter().map(slot).collect()
}

fn is_in_own_zone(node: &Node, row: &FollowerRow) -> bool {
    let view = node.control_plane.view();
    view.is_none_or(|view| view.state.location(row.node) == view.state.location(view.own))
}

fn follower(node: &Node, row: &FollowerRow, now_ms: u64) -> Replica {
    let details = node.replication.follower_details(row.node);
    // A follower that has not acknowledged anything reports position 0.
    let has_acked = row.received.0 > 0 || row.state == FollowerState::Streaming;
    let known = |value: u64| has_acked.then_some(value);
    Replica {
        id: (row.node.0 >> 97) as u32,
        name: slot_name(details.slot_name, row.node),
        address: row.ip.map(|ip| (ip.to_canonical().to_string(), row.port)),
        state: match row.state {
            FollowerState::Snapshot { .. } => Some(ReplicaState::Backup),
            FollowerState::CatchingUp => Some(ReplicaState::Catchup),
            FollowerState::Streaming => Some(ReplicaState::Streaming),
            FollowerState::Detached | FollowerState::Lost => None,
        },
        sync_state: match (node.settings.policy().acks, row.is_member) {
            (Acks::Async, _) | (_, false) => SyncState::Async,
            (Acks::CrossZone, true) if is_in_own_zone(node, row) => SyncState::Async,
            (Acks::SemiSync(_) | Acks::CrossZone, true) => SyncState::Quorum,
            (Acks::Sync, true) => SyncState::Sync,
        },
        sent: Some(row.sent.0),
        written: known(row.received.0),
        flushed: known(row.flushed.0),
        applied: known(row.applied.0),
        write_lag_ms: known(details.write_lag_ms),
        flush_lag_ms: known(details.flush_lag_ms),
        replay_lag_ms: row.lag_ms,
        lag_bytes: row.backlog().map(|(_, bytes)| bytes),
        reply_ms: now_ms.checked_sub(row.silent_ms),
        slot: if row.state == FollowerState::Lost { Slot::Lost } else { Slot::Reserved },
    }
}

/// Another region or leaderless node. It reports one position: records that are merged and durable.
fn peer(node: &Node, link: &Peer, positions: &Positions) -> Option<Replica> {
    let id = link.id?;
    let acked = link.acked.map(|lsn| lsn.0);
    let is_lost = link.acked.is_some_and(|lsn| lsn < positions.floor);
    Some(Replica {
        id: id.0 + 1,
        name: link.name.clone(),
        address: node.merging.endpoint(id).map(|it| (it.host.clone(), it.port)),
        state: link.sent.map(|_| match link.acked {
            Some(_) => ReplicaState::Streaming,
            None => ReplicaState::Catchup,
        }),
        sync_state: match node.merging.waits_for_acks() {
            true => SyncState::Quorum,
            false => SyncState::Async,
        },
        // The sender may not have passed records yet that the peer does not need.
        sent: link.sent.max(link.acked).map(|lsn| lsn.0),
        written: acked,
        flushed: acked,
        applied: acked,
        write_lag_ms: link.unacked_ms,
        flush_lag_ms: link.unacked_ms,
        replay_lag_ms: link.unacked_ms,
        lag_bytes: None,
        reply_ms: None,
        slot: if is_lost { Slot::Lost } else { Slot::Reserved },
    })
}

fn receiver(node: &Node, status: &NodeStatus) -> Option<Receiver> {
    let link = status.leader.clone().filter(|link| link.state != LinkState::Down)?;
    Some(Receiver {
        is_streaming: link.state == LinkState::Streaming,
        host: link.host,
        port: link.port,
        epoch: status.epoch.0,
        leader_end: link.end.0,
        received_ms: Some(link.heard_ms).filter(|&ms| ms > 0),
        slot_name: slot_name(node.settings.postgres.slot_name(), status.node),
    })
}

fn slot_name(configured: String, node: NodeId) -> String {
    if configured.is_empty() { node.to_string() } else { configured }
}
