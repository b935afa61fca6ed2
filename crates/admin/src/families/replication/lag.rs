//! REPLICATION LAG: one row per follower. A follower reports only itself.

use std::net::SocketAddr;

use trefoil_commands::{Command, CommandError, Spec};
use trefoil_node::node::Node;
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};
use trefoil_replica::ClientPorts;
use trefoil_replica::single_leader::replication::{
    FollowerRow, FollowerState, LinkState, LinkStats,
};
use trefoil_status::{NodeStatus, Peer, Positions};

use super::ABOUT;
use crate::families::fields::{Fields, write_all};
use crate::families::keyspace;
use crate::topology::client_ports;

pub(super) const LAG: Command<NodeHandler> = Command::new(
    Spec {
        name: "lag",
        flags: super::REVEALS,
        summary: "Returns the replication lag of each follower and region.",
        complexity: "O(N) in the number of followers",
        args: &[keyspace::NAME],
        ..ABOUT
    },
    lag,
);

fn lag(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    keyspace::check_name(call, 2)?;
    let rows = rows(&call.worker.node, client_ports(call), call.worker.now_ms());
    write_all(&mut call.reply(), &rows);
    Ok(Flow::Continue)
}

/// The reply of REPLICATION LAG.
pub(super) fn rows(node: &Node, ports: ClientPorts<'_>, now_ms: u64) -> Vec<Fields> {
    let status = NodeStatus::for_client(&node.replica, ports, now_ms);
    if status.is_master {
        status.followers.iter().map(of_follower).chain(status.peers.iter().map(of_peer)).collect()
    } else {
        let relayed = status.followers.iter().map(of_follower);
        [of_itself(node, &status, now_ms)].into_iter().chain(relayed).collect()
    }
}

/// A follower's client address, or empty if it is unknown.
pub(super) fn address(row: &FollowerRow) -> String {
    row.ip.map_or(String::new(), |ip| SocketAddr::new(ip, row.port).to_string())
}

fn of_follower(row: &FollowerRow) -> Fields {
    let mut fields = Fields::default();
    fields.text("node", row.node.to_string());
    fields.text("address", address(row));
    fields.text("state", row.state.name());
    fields.flag("member", row.is_member);
    fields.number("sent-lsn", row.sent.0);
    fields.number("received-lsn", row.received.0);
    fields.number("flushed-lsn", row.flushed.0);
    fields.number("applied-lsn", row.applied.0);
    let (records, bytes) = row.backlog().unzip();
    fields.optional("lag-records", records);
    fields.optional("lag-bytes", bytes);
    fields.optional("lag-ms", row.lag_ms);
    fields.flag("lagging", row.is_lagging);
    fields.optional("silent-ms", Some(row.silent_ms).filter(|&ms| ms < u64::MAX));
    put_stats(&mut fields, row.stats);
    if let FollowerState::Snapshot { sent, bytes } = row.state {
        fields.number("snapshot-sent-bytes", sent);
        fields.number("snapshot-bytes", bytes);
    }
    if let Some(sync) = row.sync {
        fields.number("snapshot-bytes-per-second", sync.rate);
        fields.number("snapshot-left-ms", sync.left_ms);
    }
    fields
}

fn put_stats(fields: &mut Fields, stats: LinkStats) {
    fields.optional("round-trip-ms", stats.round_trip_ms);
    fields.number("uncompressed-bytes", stats.uncompressed_bytes);
    fields.number("sent-bytes", stats.sent_bytes);
}

/// Another region or leaderless node: what was received from it, and what remains to be sent.
fn of_peer(peer: &Peer) -> Fields {
    let mut fields = Fields::default();
    fields.text("region", peer.name.as_str());
    fields.text("state", peer.state_name());
    fields.number("heard-records", peer.records);
    fields.number("heard-states", peer.states);
    fields.optional("heard-last-ms", peer.last_ms);
    fields.optional("lag-records", peer.unsent);
    fields.optional("heard-lag-ms", peer.lag_ms);
    fields.optional("clock-ahead-ms", peer.clock_ahead_ms);
    put_stats(&mut fields, peer.stats);
    if let Some(error) = &peer.last_error {
        fields.text("trouble", error.as_str());
    }
    fields
}

fn of_itself(node: &Node, status: &NodeStatus, now_ms: u64) -> Fields {
    let (link, positions) = (status.leader.as_ref(), Positions::of(&node.replica));
    let end = link.map(|link| link.end.0);
    let mut fields = Fields::default();
    fields.text("node", status.node.to_string());
    fields.text("leader", link.map_or(String::new(), |it| format!("{}:{}", it.host, it.port)));
    fields.text("state", link_name(status.link_state()));
    fields.optional("leader-lsn", end);
    fields.number("received-lsn", positions.written.0);
    fields.number("flushed-lsn", positions.flushed.0);
    fields.number("applied-lsn", positions.applied.0);
    // Without a stream, the leader's log may have grown by any amount.
    let end = end.filter(|_| status.link_state() == LinkState::Streaming);
    fields.optional("lag-records", end.map(|end| end.saturating_sub(positions.applied.0)));
    fields.optional("lag-ms", node.replica.staleness_ms());
    fields.optional("silent-ms", status.leader_silent_ms(now_ms));
    fields
}

/// The name of a follower's link state.
pub(super) fn link_name(state: LinkState) -> &'static str {
    match state {
        LinkState::Connecting => "connecting",
        LinkState::Loading { .. } => "snapshot",
        LinkState::Streaming => "streaming",
        LinkState::Down => "down",
    }
}

#[cfg(test)]
mod tests {
    use trefoil_clock::{Lsn, NodeId};
    use trefoil_node::testing::START_MS;
    use trefoil_replica::single_leader::replication::testing::row;
    use trefoil_replica::single_leader::replication::{
        FollowerRow, FollowerState, LeaderLink, LinkState, Role,
    };

    use crate::test_node;

    #[test]
    fn every_follower_has_a_row() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("REPLICATION LAG", "*0")]);
        node.node.replica.replication.set_followers(vec![
            FollowerRow { lag_records: 3, lag_bytes: 90, is_lagging: true, ..row(1) },
            FollowerRow {
                ip: None,
                state: FollowerState::Detached,
                has_position: false,
                lag_ms: Some(8),
                ..row(2)
            },
        ]);
        node.run(&mut client, "HELLO 3");
        let first = format!(
            "%16 $4 node $32 {} $7 address $14 127.0.0.1:7001 $5 state $9 streaming $6 member #f \
             $8 sent-lsn :10 $12 received-lsn :10 $11 flushed-lsn :10 $11 applied-lsn :10 \
             $11 lag-records :3 $9 lag-bytes :90 $6 lag-ms :0 $7 lagging #t $9 silent-ms :0 \
             $13 round-trip-ms _ $18 uncompressed-bytes :0 $10 sent-bytes :0",
            NodeId(1)
        );
        let answer = node.run(&mut client, "REPLICATION LAG default");
        let rest = answer.strip_prefix(&format!("*2 {first} %16 ")).expect("the first row");
        for part in [
            "$7 address $0  $5 state $8 detached",
            "$11 lag-records _ $9 lag-bytes _ $6 lag-ms :8 ",
        ] {
            assert!(rest.contains(part), "{part}: {rest}");
        }
        node.node.replica.replication.set_followers(vec![FollowerRow {
            state: FollowerState::Snapshot { sent: 5, bytes: 50 },
            ..row(3)
        }]);
        let answer = node.run(&mut client, "REPLICATION LAG");
        assert!(answer.ends_with("$19 snapshot-sent-bytes :5 $14 snapshot-bytes :50"), "{answer}");
    }

    #[test]
    fn a_follower_reports_itself() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.node.replica.replication.set_role(Role::Following);
        node.node.replica.control_plane.lease.set_clock(|| START_MS);
        node.node.replica.replication.set_fresh_at_ms(START_MS - 7);
        node.node.replica.log.set_progress(Lsn(4), Lsn(3));
        node.node.replica.replication.set_leader(Some(LeaderLink {
            host: "db.example".into(),
            port: 6379,
            state: LinkState::Streaming,
            node: None,
            end: Lsn(5),
            heard_ms: START_MS - 2,
            trouble: None,
        }));
        let answer = node.run(&mut client, "REPLICATION LAG");
        for part in [
            "$6 leader $15 db.example:6379 $5 state $9 streaming $10 leader-lsn :5",
            "$12 received-lsn :4 $11 flushed-lsn :3 $11 applied-lsn :0",
            "$11 lag-records :5 $6 lag-ms :7 $9 silent-ms :2",
        ] {
            assert!(answer.contains(part), "{part}: {answer}");
        }
    }
}
