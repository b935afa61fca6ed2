//! Tests that every execution path takes the executor's steps: admission before a write, a
//! dependency for the reply, and one entry in the statistics.

use std::sync::Arc;

use trefoil_clock::Lsn;
use trefoil_config::settings::Settings;
use trefoil_node::mail::Mail;
use trefoil_node::testing::{START_MS, TestClient, TestNode};
use trefoil_node::worker::Flow;
use trefoil_replica::exclusive::GateHandle;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replica::storage::wal::LogHealth;
use trefoil_store::record::LogBatch;

use crate::roles::{become_one, follower};
use crate::{install_commands, test_node};

const SET_HANDLER: &str = "CONFLICT HANDLER SET default first return(siblings[1].value)";

/// The leader of one of two regions. It has no link to the other one.
fn multi_leader_node() -> TestNode {
    install_commands();
    let settings = Settings::default();
    let pairs: [(&[u8], &[u8]); 2] =
        [(b"region", b"us"), (b"regions", b"us=127.0.0.1:7379,eu=127.0.0.1:7380")];
    trefoil_config::put(&settings, &pairs).expect("valid settings");
    TestNode::with_settings(1, settings)
}

fn last_lsn(node: &TestNode) -> Lsn {
    node.node.replica.keyspace.sequencer().last_lsn()
}

/// Checks that a command fails with this error code and writes nothing.
fn assert_refused(node: &mut TestNode, client: &mut TestClient, line: &str, code: &str) {
    let before = last_lsn(node);
    let reply = node.run(client, line);
    assert!(reply.starts_with(&format!("-{code} ")), "{line}: {reply}");
    assert_eq!((client.flow, last_lsn(node)), (Flow::Continue, before), "{line}");
}

#[test]
fn maxmemory_applies_to_a_command_that_arrives_while_the_gate_is_closed() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(&mut client, &[("SET k v", "+OK"), ("CONFIG SET maxmemory 1", "+OK")]);
    // A command with this many keys takes the exclusive gate.
    let pairs: String = (0..1_001).map(|at| format!(" key:{at} v")).collect();
    let line = format!("MSET{pairs}");
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();

    let (gate, worker) = (&node.node.replica.exclusive, &mut node.workers[0]);
    let mut holder = GateHandle::new(1);
    assert!(holder.try_exclusive(gate));
    worker.begin_turn(START_MS);
    assert!(!worker.executor.may_touch_data());
    let _wake = holder.abandon(gate);
    client.run_within_turn(worker, &words);
    let _wake = worker.end_turn();

    let reply = String::from_utf8_lossy(&client.take()).into_owned();
    assert!(reply.starts_with("-OOM "), "{reply}");
    node.check(&mut client, &[("DBSIZE", ":1")]);
}

#[test]
fn conflict_resolve_is_refused_on_a_full_disk() {
    let mut node = multi_leader_node();
    let mut client = node.client();
    node.check(&mut client, &[("CONFLICT RESOLVE k old", "+OK")]);
    node.node.replica.log.set_health(LogHealth::Refusing);
    assert_refused(&mut node, &mut client, "CONFLICT RESOLVE k new", "MISCONF");
    node.check(&mut client, &[("GET k", "$3 old")]);
}

#[test]
fn conflict_handler_is_refused_on_a_full_disk() {
    let mut node = multi_leader_node();
    let mut client = node.client();
    node.node.replica.log.set_health(LogHealth::Refusing);
    assert_refused(&mut node, &mut client, SET_HANDLER, "MISCONF");
    node.node.replica.log.set_health(LogHealth::Writing);
    node.check(&mut client, &[(SET_HANDLER, "+OK")]);
}

#[test]
fn conflict_handler_is_refused_on_a_follower() {
    let mut node = multi_leader_node();
    let mut client = node.client();
    become_one(&node, Role::Following);
    assert_refused(&mut node, &mut client, SET_HANDLER, "READONLY");
}

#[test]
fn conflict_siblings_depends_only_on_its_key() {
    let mut node = multi_leader_node();
    let mut client = node.client();
    node.check(&mut client, &[("SET k v", "+OK")]);
    let written = last_lsn(&node);
    node.check(&mut client, &[("SET other v", "+OK")]);
    let reply = node.run(&mut client, "CONFLICT SIBLINGS k");
    assert!(reply.starts_with('*'), "{reply}");
    assert_eq!(client.depends_on, written);
}

#[test]
fn a_stalled_log_holds_writes_and_refuses_them_after_ack_timeout() {
    let mut node = test_node(1);
    let (mut client, mut consumer) = (node.client(), node.client());
    node.check(&mut consumer, &[("RPUSH q a", ":1")]);
    node.run(&mut consumer, "BLPOP q 0");
    let (log, before) = (Arc::clone(&node.node.replica.log), last_lsn(&node));
    log.set_stalled_ms(4_999);
    assert_eq!((&*node.run(&mut client, "SET k v"), client.flow), ("", Flow::Retry));
    log.set_stalled_ms(5_000);
    for line in
        ["SET k v", "ONCE id INCR k", "EVAL redis.call(ARGV[1],KEYS[1]) 1 k incr", "CONFIG REWRITE"]
    {
        let reply = node.run(&mut client, line);
        assert!(reply.starts_with("-MASTERDOWN"), "{line}: {reply}");
    }
    node.check(&mut client, &[("EVAL return(1) 0", ":1"), ("EXISTS k", ":0")]);
    node.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
    assert!(node.run(&mut client, "EXEC").contains("MASTERDOWN"));
    assert_eq!((&*node.run(&mut consumer, "SET k v"), consumer.flow), ("", Flow::Retry));
    assert_eq!(last_lsn(&node), before);
}

#[test]
fn repair_write_reports_a_failing_log_without_waiting_for_its_backlog() {
    let mut node = multi_leader_node();
    let mut client = node.client();
    let log = &node.node.replica.log;
    while !log.holds_writes() {
        log.push(LogBatch { runs: Vec::new(), bytes: vec![0; 16 << 20] });
    }
    log.set_health(LogHealth::Refusing);
    let refused = "-ERR the log cannot be written; nothing was repaired";
    node.check(&mut client, &[("REPLICATION REPAIR WRITE 0 k token payload", refused)]);
}

#[test]
fn a_catalog_change_on_an_interim_leader_gets_noreplicas() {
    let mut node = test_node(1);
    let mut client = node.client();
    let replica = &node.node.replica;
    replica.control_plane.set_interim(true);
    replica.replication.set_admission(true, false);
    replica.update_write_admission();
    assert_refused(&mut node, &mut client, "ACL SETUSER alice on", "NOREPLICAS");
    assert_refused(&mut node, &mut client, "SET k v", "MASTERDOWN");
}

#[test]
fn a_server_command_in_exec_keeps_its_dependency() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(&mut client, &[("SET k v", "+OK"), ("FUNCTION LIST", "*0")]);
    assert_eq!(client.depends_on, Lsn(1));
    node.check(&mut client, &[("MULTI", "+OK"), ("FUNCTION LIST", "+QUEUED"), ("EXEC", "*1 *0")]);
    assert_eq!(client.depends_on, Lsn(1));
}

#[test]
fn a_follower_does_not_forward_a_transaction_with_slowlog_reset() {
    let mut node = follower();
    let mut client = node.client();
    node.check(
        &mut client,
        &[("MULTI", "+OK"), ("SLOWLOG RESET", "+QUEUED"), ("GET k", "+QUEUED")],
    );
    assert_refused(&mut node, &mut client, "EXEC", "EXECABORT");
}

const BLPOP: &str = "BLPOP q 1";

/// How often BLPOP was recorded.
#[derive(PartialEq, Eq, Debug)]
struct Recorded {
    slowlog_entries: usize,
    calls: usize,
    /// Since the last look.
    monitor_lines: usize,
}

fn recorded(node: &mut TestNode, client: &mut TestClient) -> Recorded {
    let monitored = node.mail().into_iter().map(|(_, mail)| match mail {
        Mail::Monitored(lines) => String::from_utf8_lossy(&lines.take()).matches("BLPOP").count(),
        _ => 0,
    });
    let monitor_lines = monitored.sum();
    let stats = node.run(client, "INFO commandstats");
    let calls = stats.split_once("cmdstat_blpop:calls=").and_then(|(_, it)| it.split_once(','));
    Recorded {
        slowlog_entries: node.run(client, "SLOWLOG GET -1").matches("BLPOP").count(),
        calls: calls.map_or(0, |(calls, _)| calls.parse().expect("a number")),
        monitor_lines,
    }
}

/// Blocks client 1, has `end_wait` end the wait through another client, and checks the records.
fn assert_recorded_once(reply: &str, end_wait: impl FnOnce(&mut TestNode, &mut TestClient)) {
    let mut node = test_node(1);
    let (mut client, mut other, mut monitor) = (node.client(), node.client(), node.client());
    node.check(&mut monitor, &[("MONITOR", "+OK")]);
    node.check(&mut other, &[("CONFIG SET slowlog-log-slower-than 0", "+OK")]);
    // A blocked command also runs again when nothing has happened.
    node.check(&mut client, &[(BLPOP, ""), (BLPOP, "")]);
    assert_eq!(client.flow, Flow::Wait);
    let while_blocked = Recorded { slowlog_entries: 0, calls: 0, monitor_lines: 1 };
    assert_eq!(recorded(&mut node, &mut other), while_blocked);

    end_wait(&mut node, &mut other);
    node.check(&mut client, &[(BLPOP, reply)]);
    let afterwards = Recorded { slowlog_entries: 1, calls: 1, monitor_lines: 0 };
    assert_eq!(recorded(&mut node, &mut other), afterwards);
}

#[test]
fn a_blocked_command_is_recorded_when_it_is_served() {
    assert_recorded_once("*2 $1 q $1 x", |node, other| node.check(other, &[("RPUSH q x", ":1")]));
}

#[test]
fn a_blocked_command_is_recorded_when_it_times_out() {
    assert_recorded_once("*-1", |node, _| node.pass_ms(1_000));
}

#[test]
fn a_blocked_command_is_recorded_when_it_is_unblocked() {
    assert_recorded_once("*-1", |node, other| node.check(other, &[("CLIENT UNBLOCK 1", ":1")]));
    assert_recorded_once("-UNBLOCKED client unblocked via CLIENT UNBLOCK", |node, other| {
        node.check(other, &[("CLIENT UNBLOCK 1 ERROR", ":1")]);
    });
}
