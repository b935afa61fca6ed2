//! INFO replication, and the replication fields of INFO stats. Offsets are LSNs: they count
//! records, not bytes.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Epoch, Lsn};
use trefoil_node::node::Node;
use trefoil_replica::feed::change_slots::SlotStatus;
use trefoil_replica::good_followers;
use trefoil_replica::single_leader::replication::{
    FollowerRow, FollowerState, LeaderLink, LinkState,
};
use trefoil_status::{
    MergingDetails, MergingStatus, NodeStatus, PartitionStatus, Peer, Positions,
    ReplicationCounters,
};
use trefoil_store::crdt::Provisional;
use trefoil_store::record::ClaimKind;

use super::redis_links;
use super::sections::InfoContext;
use super::text::Lines;
use crate::families::role;

pub(super) fn replication(seen: &InfoContext<'_>, lines: &mut Lines) {
    let node = seen.node;
    let status = NodeStatus::for_client(&node.replica, seen.ports, seen.now_ms);
    let positions = Positions::of(&node.replica);
    let is_master = status.is_master || seen.hides_role;
    // A Sentinel reads the priority only of a `slave`, and could otherwise promote a cluster's
    // leader.
    let source = if seen.is_for_sentinel {
        node.replica.own_redis_source()
    } else {
        role::shown_source(node)
    };
    lines.field("role", if is_master && source.is_none() { "master" } else { "slave" });
    if let Some(source) = source {
        redis_links::as_slave(seen, &source, lines);
    } else if !is_master {
        as_slave(seen, &status, &positions, lines);
    }
    followers(node, if seen.hides_role { &[] } else { &status.followers }, lines);
    redis_links::source(seen, lines);
    redis_links::replicas(seen, lines);
    super::cluster::failover(node, lines);
    let end = if is_master { positions.last } else { positions.written };
    history(node, &status, end, lines);
    backlog(node, positions.floor, end, lines);
    changes_slots(node, lines);
    own(node, &status, &positions, lines);
}

/// An epoch's replication id: 40 hexadecimal digits of cluster id and epoch.
fn id(status: &NodeStatus, epoch: Epoch) -> String {
    format!("{}{:08x}", status.cluster, epoch.0 as u32)
}

/// The current and previous replication ids.
fn history(node: &Node, status: &NodeStatus, end: Lsn, lines: &mut Lines) {
    let epochs = node.replica.replication.epochs();
    let mut newest = epochs.entries().iter().rev();
    let last = newest.next();
    let before = newest.next();
    let replid = id(status, last.map_or(Epoch::default(), |entry| entry.epoch));
    lines.field("master_replid", replid);
    lines.field("master_replid2", before.map_or("0".repeat(40), |entry| id(status, entry.epoch)));
    lines.field("master_repl_offset", end);
    let began = before.and(last).map(|entry| entry.first_lsn.to_string());
    lines.field("second_repl_offset", began.unwrap_or("-1".into()));
}

fn followers(node: &Node, rows: &[FollowerRow], lines: &mut Lines) {
    let attached = || rows.iter().filter(|row| row.state.is_attached());
    lines.field("connected_slaves", attached().count());
    let settings = &node.replica.settings.replication;
    let max_lag_seconds = settings.min_replicas_max_lag_seconds.load(Relaxed);
    if settings.min_replicas_to_write.load(Relaxed) > 0 && max_lag_seconds > 0 {
        lines.field("min_slaves_good_slaves", good_followers(rows, max_lag_seconds));
    }
    for (index, row) in attached().enumerate() {
        let FollowerRow { port, applied, silent_ms, .. } = row;
        let ip = node.replica.follower_host(row).unwrap_or_default();
        let state = role::state_for_info(row.state);
        let lag = silent_ms / 1_000;
        let line =
            format!("ip={ip},port={port},state={state},offset={applied},lag={lag},type=replica");
        lines.field(&format!("slave{index}"), line);
    }
    let waiting = attached().filter(|row| matches!(row.state, FollowerState::Snapshot { .. }));
    lines.field("replicas_waiting_psync", waiting.count());
}

fn as_slave(seen: &InfoContext<'_>, status: &NodeStatus, positions: &Positions, lines: &mut Lines) {
    let (node, link, state) = (seen.node, &status.leader, status.link_state());
    let since_s = status.leader_silent_ms(seen.now_ms).map_or(-1, |ms| (ms / 1_000).cast_signed());
    let is_up = state == LinkState::Streaming;
    lines.field("master_host", link.as_ref().map_or("", |link| link.host.as_str()));
    lines.field("master_port", link.as_ref().map_or(0, |link| link.port));
    lines.field("master_link_status", if is_up { "up" } else { "down" });
    lines.field("master_last_io_seconds_ago", if is_up { since_s } else { -1 });
    lines.field("master_sync_in_progress", u8::from(matches!(state, LinkState::Loading { .. })));
    lines.field("slave_read_repl_offset", positions.written);
    lines.field("slave_repl_offset", positions.applied);
    lines.field("replicas_repl_buffer_size", node.replica.applier.bytes());
    if let LinkState::Loading { received, bytes } = state {
        sync_progress(received, bytes, since_s, lines);
    }
    if !is_up {
        lines.field("master_link_down_since_seconds", since_s);
    }
    if let Some(LeaderLink { trouble: Some(trouble), .. }) = link {
        lines.field("master_link_trouble", trouble.replace(['\r', '\n'], " "));
    }
    let settings = &node.replica.settings.replication;
    let priority = settings.replica_priority.load(Relaxed);
    // The source's Sentinels also know this node if it has been the leader.
    let is_barred =
        status.topology.is_read_replica() || seen.is_for_sentinel && node.replica.follows_redis();
    lines.field("slave_priority", if is_barred { 0 } else { priority });
    lines.field("slave_read_only", 1);
    lines.field("replica_announced", 1);
}

fn sync_progress(received: u64, bytes: u64, since_s: i64, lines: &mut Lines) {
    let percent = if bytes == 0 { 0.0 } else { received as f64 * 100.0 / bytes as f64 };
    lines.field("master_sync_total_bytes", bytes);
    lines.field("master_sync_read_bytes", received);
    lines.field("master_sync_left_bytes", bytes.saturating_sub(received));
    lines.field("master_sync_perc", format_args!("{percent:.2}"));
    lines.field("master_sync_last_io_seconds_ago", since_s);
}

/// Reports the retained log as Redis's replication backlog.
fn backlog(node: &Node, floor: Lsn, end: Lsn, lines: &mut Lines) {
    lines.field("repl_backlog_active", u8::from(end > floor));
    lines.field(
        "repl_backlog_size",
        node.replica.settings.replication.max_retained_log.load(Relaxed),
    );
    lines.field(
        "repl_backlog_first_byte_offset",
        if end > floor { floor.next() } else { Lsn::ZERO },
    );
    lines.field("repl_backlog_histlen", end.0.saturating_sub(floor.0));
}

/// The slots of the changes feed, as this node's log serves them.
fn changes_slots(node: &Node, lines: &mut Lines) {
    let slots = node.change_slot_statuses();
    lines.field("changes_slots", slots.len());
    for (index, SlotStatus { slot, state, position, lag_bytes, lag_ms, .. }) in
        slots.iter().enumerate()
    {
        let (name, state) = (&slot.name, state.name());
        let line = format!(
            "name={name},state={state},offset={position},lag_bytes={lag_bytes},lag_ms={lag_ms}"
        );
        lines.field(&format!("changes_slot{index}"), line);
    }
}

/// The fields that Redis does not have.
fn own(node: &Node, status: &NodeStatus, positions: &Positions, lines: &mut Lines) {
    let policy = node.replica.settings.policy();
    let rows = &status.followers;
    lines.field("trefoil_role", status.role_name());
    lines.field("trefoil_node", status.node);
    lines.field("trefoil_cluster", status.cluster);
    lines.field("epoch", status.epoch);
    lines.field("commit_lsn", positions.commit.min(positions.last));
    lines.field("released_lsn", positions.released.min(positions.last));
    lines.field("acks", policy.acks);
    lines.field("ack_level", policy.level.name());
    lines.field("on_lost_acks", policy.on_lost.name());
    lines.field("acks_blocked", u8::from(status.acks.is_blocked));
    lines.field("acks_degraded", u8::from(status.acks.is_degraded));
    lines.field("members", status.acks.members);
    let others = rows.iter().filter(|row| !row.is_in_sync()).map(|row| row.node.to_string());
    lines.field("in_sync_slaves", rows.iter().filter(|row| row.is_in_sync()).count());
    lines.field("not_in_sync", others.collect::<Vec<String>>().join(","));
    lines.field("lagging_slaves", rows.iter().filter(|row| row.is_lagging).count());
    if let Some(merging) = &status.merging {
        regional(node, merging, lines);
    }
    status.peers.iter().for_each(|it| peer(it, lines));
}

/// The fields about other regions or leaderless nodes.
fn regional(node: &Node, merging: &MergingStatus, lines: &mut Lines) {
    let details = MergingDetails::of(&node.replica);
    lines.field("region", &merging.name);
    lines.field("regions", &merging.members);
    lines.field("quorum_r", merging.read_quorum);
    lines.field("quorum_w", merging.write_quorum);
    lines.field("replicas", merging.replicas);
    lines.field("primary_shards", details.led_partitions);
    lines.field(
        "voided_records",
        node.replica.keyspace.provisional().map_or(0, Provisional::voided),
    );
    lines.field("read_barriers", merging.read_barriers);
    lines.field("replicas_reachable", merging.reachable);
    if let Some(status) = &details.partitions {
        partitions(status, lines);
    }
    for (after_ms, missed) in details.stale_reads {
        lines.field(&format!("stale_reads_per_million_after_{after_ms}_ms"), missed);
    }
    lines.field("region_unsettled_keys", node.replica.keyspace.unsettled());
    let conflicts = node.replica.keyspace.conflicts().map_or(0, |conflicts| conflicts.total());
    lines.field("region_conflicts", conflicts);
    let duplicates =
        |kind| node.replica.keyspace.conflicts().map_or(0, |it| it.duplicates().total(kind));
    lines.field("region_duplicate_pops", duplicates(ClaimKind::Pop));
    lines.field("region_duplicate_locks", duplicates(ClaimKind::Lock));
    let late = node.replica.keyspace.conflicts().map_or(0, |it| it.duplicates().late_entries());
    lines.field("region_late_entries", late);
    lines.field(
        "region_conflict_handler_failures",
        trefoil_replica::merging::state::handler_failures(),
    );
    super::homes::homes(node, lines);
}

fn partitions(status: &PartitionStatus, lines: &mut Lines) {
    let PartitionStatus { importing, import_step, .. } = status;
    lines.field("shards", status.served);
    lines.field("shards_to_come", status.to_come);
    lines.field("shards_to_go", status.to_go);
    lines.field("shards_coming", format!("count={importing},step={import_step}"));
    lines.field("shards_kept_for_others", status.kept_for_others);
}

fn peer(peer: &Peer, lines: &mut Lines) {
    let Peer { name, records, .. } = peer;
    let (state, last_ms) = (if peer.is_up { "up" } else { "down" }, peer.last_ms.unwrap_or(0));
    let line = format!("state={state},records={records},last_record_ms={last_ms}");
    lines.field(&format!("region_{name}"), line);
    if let Some(error) = &peer.last_error {
        lines.field(&format!("region_{name}_trouble"), error.replace(['\r', '\n'], " "));
    }
}

/// Writes the replication fields of INFO stats.
pub(super) fn stats(node: &Node, lines: &mut Lines) {
    let counters = ReplicationCounters::of(&node.replica);
    lines.field("sync_full", counters.full_syncs);
    lines.field("sync_partial_ok", counters.partial_syncs);
    lines.field("sync_partial_err", counters.refused_partial_syncs);
    lines.field("replies_unknown", counters.unknown_replies);
    lines.field("replies_recovered", counters.recovered_replies);
    lines.field("pops_resumed", counters.resumed_pops);
    lines.field("outage_disconnections", counters.outage_disconnections);
    lines.field("writes_acknowledged_degraded", counters.degraded_acks);
    lines.field("lag_alerts", counters.lag_alerts);
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{EpochEntry, EpochTable, NodeId};
    use trefoil_node::testing::{START_MS, TestNode};
    use trefoil_replica::single_leader::replication::Role;
    use trefoil_replica::single_leader::replication::testing::row;

    use super::*;
    use crate::test_node;

    #[track_caller]
    fn check(node: &mut TestNode, section: &str, lines: &[&str]) {
        let mut client = node.client();
        let info = node.run(&mut client, &format!("INFO {section}"));
        for line in lines {
            assert!(info.split(' ').any(|word| word == *line), "{line}: {info}");
        }
    }

    #[test]
    fn a_leader_reports_its_followers_and_its_history() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("SET k v", "+OK"), ("CONFIG SET min-slaves-to-write 1", "+OK")]);
        let entry = |epoch, first| EpochEntry {
            epoch: Epoch(epoch),
            leader: NodeId(1),
            first_lsn: Lsn(first),
        };
        let replication = &node.node.replica.replication;
        replication
            .set_epochs(EpochTable::from_entries(vec![entry(1, 1), entry(3, 2)]).expect("ok"));
        replication.full_syncs.store(4, Relaxed);
        node.node.replica.log.set_progress(Lsn(1), Lsn::ZERO);
        replication.set_followers(vec![
            FollowerRow { silent_ms: 2_500, ..row(1) },
            FollowerRow { state: FollowerState::Detached, is_member: true, ..row(2) },
            FollowerRow { state: FollowerState::Snapshot { sent: 1, bytes: 9 }, ..row(3) },
            FollowerRow { is_member: true, ..row(4) },
        ]);
        let (cluster, zeros) = ("0".repeat(31) + "2", "0".repeat(7));
        check(
            &mut node,
            "replication",
            &[
                "role:master",
                "connected_slaves:3",
                "in_sync_slaves:1",
                &format!("not_in_sync:{},{},{}", NodeId(1), NodeId(2), NodeId(3)),
                "min_slaves_good_slaves:2",
                "slave0:ip=127.0.0.1,port=7001,state=online,offset=10,lag=2,type=replica",
                "slave1:ip=127.0.0.1,port=7003,state=send_bulk,offset=10,lag=0,type=replica",
                "replicas_waiting_psync:1",
                &format!("master_replid:{cluster}{zeros}3"),
                &format!("master_replid2:{cluster}{zeros}1"),
                "master_repl_offset:1",
                "second_repl_offset:2",
                "repl_backlog_histlen:1",
                "trefoil_role:leader",
                "epoch:3",
                "released_lsn:1",
                "acks:async",
            ],
        );
        check(&mut node, "stats", &["sync_full:4", "sync_partial_ok:0", "replies_unknown:0"]);
    }

    #[test]
    fn a_follower_reports_its_leader() {
        let mut node = test_node(1);
        let heard_ms = START_MS - 3_000;
        let link = |state| LeaderLink {
            host: "db.example".into(),
            port: 6379,
            state,
            node: None,
            end: Lsn(9),
            heard_ms,
            trouble: Some("refused".into()),
        };
        node.node.replica.replication.set_role(Role::Following);
        node.node.replica.log.set_progress(Lsn(8), Lsn(7));
        node.node.replica.replication.set_leader(Some(link(LinkState::Streaming)));
        check(
            &mut node,
            "replication",
            &[
                "role:slave",
                "master_host:db.example",
                "master_port:6379",
                "master_link_status:up",
                "master_last_io_seconds_ago:3",
                "master_sync_in_progress:0",
                "slave_read_repl_offset:8",
                "slave_repl_offset:0",
                "slave_read_only:1",
                "master_repl_offset:8",
                "second_repl_offset:-1",
                "trefoil_role:follower",
            ],
        );
        let loading = LinkState::Loading { received: 25, bytes: 100 };
        node.node.replica.replication.set_leader(Some(link(loading)));
        check(
            &mut node,
            "replication",
            &[
                "master_link_status:down",
                "master_last_io_seconds_ago:-1",
                "master_sync_in_progress:1",
                "master_sync_perc:25.00",
                "master_link_down_since_seconds:3",
                "master_link_trouble:refused",
            ],
        );
    }
}
