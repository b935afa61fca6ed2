//! Tests of how a node handles each kind of command while it is not the leader.

use trefoil_clock::{ClusterId, Epoch, EpochEntry, EpochTable, Lsn, NodeId, Position};
use trefoil_node::testing::{START_MS, TestClient, TestNode};
use trefoil_node::worker::Flow;
use trefoil_replica::Replica;
use trefoil_replica::single_leader::replication::{LeaderLink, LinkState, Role};
use trefoil_replica::single_leader::sessions::{LeaderMark, ProbeState};
use trefoil_replication::single_leader::Token;

use crate::test_node;

const LEADER: NodeId = NodeId(7);

/// Creates a node that writes the key `k` (record 1) and then becomes a follower.
pub(crate) fn follower() -> TestNode {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(&mut client, &[("SET k here", "+OK")]);
    node.node.replica.replication.set_epochs(epochs(&[(1, 1)]));
    become_one(&node, Role::Following);
    node
}

pub(crate) fn epochs(entries: &[(u64, u64)]) -> EpochTable {
    let entry =
        |&(epoch, first)| EpochEntry { epoch: Epoch(epoch), leader: LEADER, first_lsn: Lsn(first) };
    EpochTable::from_entries(entries.iter().map(entry).collect()).expect("ascending epochs")
}

pub(crate) fn become_one(node: &TestNode, role: Role) {
    let replication = &node.node.replica.replication;
    replication.set_role(role);
    replication.set_leader(if role == Role::Following { leader_at(1) } else { None });
    let special = if role == Role::Leading { 0 } else { Replica::WRITES_RESTRICTED };
    node.node.replica.special.store(special, std::sync::atomic::Ordering::SeqCst);
}

fn leader_at(end: u64) -> Option<LeaderLink> {
    Some(LeaderLink {
        host: "10.0.0.7".into(),
        port: 6_379,
        state: LinkState::Streaming,
        node: Some(LEADER),
        end: Lsn(end),
        heard_ms: 0,
        trouble: None,
    })
}

fn configure(node: &TestNode, name: &str, value: &str) {
    node.node.replica.set_config(&[(name.as_bytes(), value.as_bytes())]).expect("a good value");
}

/// Answers the pending probe: the leader had acknowledged the records up to `acknowledged`.
pub(crate) fn answer_probe(node: &TestNode, acknowledged: u64) {
    node.node.replica.sessions.probes.on_sent(1, 0);
    answer_sent_probe(node, Lsn(acknowledged));
}

fn answer_sent_probe(node: &TestNode, acknowledged: Lsn) {
    let mark = LeaderMark { acknowledged, end: acknowledged, clock_ms: START_MS };
    node.node.replica.sessions.probes.on_answered(1, mark, 0);
}

/// Stands in for the event loop: takes the forwarded command, and reports the leader's position
/// after it.
pub(crate) fn deliver(node: &TestNode, client: &mut TestClient, epoch: u64, lsn: u64) {
    assert!(client.session.take_forwarded_request().is_some());
    let position = Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
    client.session.on_leader_position(&node.node, position);
}

pub(crate) fn flow(node: &mut TestNode, client: &mut TestClient, line: &str) -> Flow {
    let reply = node.run(client, line);
    assert!(reply.is_empty() || client.flow == Flow::Continue, "{line}: {reply}");
    client.flow
}

#[test]
fn writes_are_forwarded_and_other_commands_run_locally() {
    let mut node = follower();
    let mut client = node.client();
    node.run(&mut client, "CONSISTENCY eventual");
    for line in ["SET k v", "DEL k", "FLUSHALL", "MOVE k 1", "WAIT 1 0", "SESSION ROUTE a"] {
        assert_eq!(flow(&mut node, &mut client, line), Flow::Forward, "{line}");
    }
    node.check(&mut client, &[("PING", "+PONG"), ("GET k", "$4 here"), ("DBSIZE", ":1")]);
    node.check(&mut client, &[("SET k", "-ERR wrong number of arguments for 'set' command")]);
    assert_eq!(node.node.replica.keyspace.sequencer().last_lsn(), Lsn(1));
}

#[test]
fn a_follower_answers_long_reads() {
    let mut node = test_node(1);
    let mut client = node.client();
    for _ in 0..30 {
        node.run(&mut client, &format!("RPUSH l{}", " v".repeat(1_000)));
    }
    node.node.replica.replication.set_epochs(epochs(&[(1, 1)]));
    become_one(&node, Role::Following);
    let mut client = node.client();
    node.check(&mut client, &[("CONSISTENCY eventual", "+OK")]);
    assert!(node.run(&mut client, "LRANGE l 0 -1").starts_with("*30000 $1 v"));
}

#[test]
fn a_sort_is_a_write_only_if_it_stores() {
    let mut node = follower();
    let mut client = node.client();
    node.check(
        &mut client,
        &[("CONSISTENCY eventual", "+OK"), ("SORT none", "*0"), ("SORT none BY w* GET #", "*0")],
    );
    assert_eq!(flow(&mut node, &mut client, "SORT none STORE to"), Flow::Forward);
}

#[test]
fn writes_are_refused_if_so_configured() {
    let mut node = follower();
    let mut client = node.client();
    configure(&node, "follower-writes", "readonly");
    let readonly = "-READONLY You can't write against a read only replica.";
    node.check(
        &mut client,
        &[("SET k v", readonly), ("CONSISTENCY eventual", "+OK"), ("MULTI", "+OK")],
    );
    node.check(&mut client, &[("GET k", "+QUEUED"), ("EXEC", "*1 $4 here"), ("MULTI", "+OK")]);
    node.check(&mut client, &[("SET k v", readonly)]);
    assert!(node.run(&mut client, "EXEC").starts_with("-EXECABORT"));
    configure(&node, "follower-writes", "moved");
    node.check(&mut client, &[("SET k v", "-MOVED 7629 10.0.0.7:6379")]);
}

#[test]
fn a_new_session_probes_the_leaders_position_before_it_reads() {
    let mut node = follower();
    let mut client = node.client();
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    node.node.replica.sessions.probes.on_sent(1, 0);
    // A client that arrives while the probe is in flight needs another probe.
    let mut late = node.client();
    assert_eq!(flow(&mut node, &mut late, "GET k"), Flow::Retry);
    answer_sent_probe(&node, Lsn(1));
    node.check(&mut client, &[("GET k", "$4 here")]);
    assert_eq!(flow(&mut node, &mut late, "GET k"), Flow::Retry);
    assert_eq!(
        node.node.replica.sessions.probes.state(node.node.replica.sessions.probes.draw()),
        ProbeState::Wanted
    );
    answer_probe(&node, 1);
    node.check(&mut late, &[("GET k", "$4 here")]);
    // A connection needs only one probe.
    node.check(&mut client, &[("GET k", "$4 here")]);
}

#[test]
fn a_read_waits_until_acknowledged_records_are_applied() {
    let mut node = follower();
    let mut client = node.client();
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    answer_probe(&node, 2);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    node.pass_ms(99);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    node.pass_ms(1);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Forward, "the wait times out");
}

#[test]
fn a_session_reads_what_it_wrote_through_the_leader() {
    let mut node = follower();
    let (mut writer, mut reader) = (node.client(), node.client());
    assert_eq!(flow(&mut node, &mut reader, "GET k"), Flow::Retry);
    answer_probe(&node, 1);
    node.check(&mut reader, &[("GET k", "$4 here")]);
    assert_eq!(flow(&mut node, &mut writer, "SET k v"), Flow::Forward);
    deliver(&node, &mut writer, 1, 2);
    // Both connections come from one host, so they share a session.
    assert_eq!(flow(&mut node, &mut writer, "GET k"), Flow::Retry);
    assert_eq!(flow(&mut node, &mut reader, "GET k"), Flow::Retry);
    let mut other = node.client();
    node.check(&mut other, &[("CLIENT SETNAME other", "+OK")]);
    assert_eq!(flow(&mut node, &mut other, "GET k"), Flow::Retry);
    answer_probe(&node, 1);
    node.check(&mut other, &[("GET k", "$4 here")]);
    // A connection that takes a name brings its position into that name's session.
    node.check(&mut writer, &[("CLIENT SETNAME other", "+OK")]);
    assert_eq!(flow(&mut node, &mut writer, "GET k"), Flow::Retry);
    assert_eq!(flow(&mut node, &mut other, "GET k"), Flow::Retry);
}

#[test]
fn lost_writes_are_reported_until_the_session_is_reset() {
    let mut node = follower();
    let mut client = node.client();
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
    deliver(&node, &mut client, 1, 5);
    node.node.replica.replication.set_epochs(epochs(&[(1, 1), (2, 2)]));
    for line in ["SESSION TOKEN", "GET k", "GET k"] {
        assert!(node.run(&mut client, line).starts_with("-LOSTBRANCH"), "{line}");
    }
    node.check(&mut client, &[("RESET", "+RESET")]);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    answer_probe(&node, 1);
    node.check(&mut client, &[("GET k", "$4 here")]);
    let token = |epoch, lsn| {
        let position = Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        format!("SESSION RESUME {}", Token::new(ClusterId(2), position).encode())
    };
    assert!(node.run(&mut client, &token(1, 2)).starts_with("-LOSTBRANCH"));
    node.check(&mut client, &[(&token(1, 1), "+OK"), ("GET k", "$4 here")]);
    assert_eq!(flow(&mut node, &mut client, &token(2, 2)), Flow::Retry);
    answer_probe(&node, 2);
    node.check(&mut client, &[(&token(2, 2), "+OK")]);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
}

#[test]
fn reads_stay_monotonic_after_the_data_is_replaced() {
    let mut node = follower();
    let mut client = node.client();
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    answer_probe(&node, 1);
    node.check(&mut client, &[("GET k", "$4 here")]);
    let seen = Position { epoch: Epoch(1), lsn: Lsn(9) };
    node.node.replica.sessions.on_data_replaced(seen);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    node.node.replica.replication.set_epochs(epochs(&[(1, 1), (2, 5)]));
    assert!(node.run(&mut client, "GET k").starts_with("-LOSTBRANCH"));
    // After a move to another cluster, the positions observed so far no longer count.
    node.node.replica.sessions.reset_all();
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    answer_probe(&node, 1);
    node.check(&mut client, &[("GET k", "$4 here")]);
}

#[test]
fn a_token_covers_the_data_read_before_it_was_hidden() {
    let mut node = follower();
    let mut client = node.client();
    // At the default level, the first token would wait for a probe of the leader.
    node.run(&mut client, "CONSISTENCY eventual");
    let token = node.run(&mut client, "SESSION TOKEN");
    node.node.replica.hide();
    node.check(&mut client, &[("SESSION TOKEN", &token)]);
}

#[test]
fn a_step_of_the_time_does_not_change_the_staleness() {
    let mut node = follower();
    node.node.replica.control_plane.lease.set_clock(|| START_MS);
    node.node.replica.replication.set_fresh_at_ms(START_MS - 1_000);
    for (step_ms, bound_ms, expected) in [(-500, 999, Flow::Retry), (500, 1_000, Flow::Continue)] {
        node.now_ms = START_MS.saturating_add_signed(step_ms);
        let mut client = node.client();
        node.run(&mut client, &format!("CONSISTENCY bounded {bound_ms}"));
        assert_eq!(flow(&mut node, &mut client, "GET k"), expected, "after {step_ms} ms");
    }
}

#[test]
fn other_levels_of_consistency() {
    let mut node = follower();
    node.node.replica.control_plane.lease.set_clock(|| START_MS);
    let mut client = node.client();
    node.run(&mut client, "CONSISTENCY linearizable");
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry, "it waits for a probe");
    let mut client = node.client();
    node.run(&mut client, "CONSISTENCY bounded 1000");
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    node.node.replica.replication.set_fresh_at_ms(trefoil_node::testing::START_MS - 1_000);
    node.check(&mut client, &[("GET k", "$4 here")]);
    configure(&node, "max-lag-ms", "500");
    assert_eq!(
        flow(&mut node, &mut client, "GET k"),
        Flow::Retry,
        "the lag may soon be within the limit"
    );
    configure(&node, "max-lag-ms", "0");
    configure(&node, "max-lag-records", "3");
    node.node.replica.replication.set_leader(leader_at(5));
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Forward, "the lag exceeds the limit");
    configure(&node, "max-lag-records", "0");
    node.node.replica.replication.set_ready(false);
    for level in ["eventual", "session", "bounded 9999"] {
        node.run(&mut client, &format!("CONSISTENCY {level}"));
        assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Forward, "{level}");
    }
    assert_eq!(flow(&mut node, &mut client, "SCAN 0"), Flow::Forward);
}

#[test]
fn a_transaction_is_queued_here_and_goes_to_the_leader_as_a_whole() {
    let mut node = follower();
    let mut client = node.client();
    node.run(&mut client, "CONSISTENCY eventual");
    for line in ["WATCH k", "GET k"] {
        assert_eq!(flow(&mut node, &mut client, line), Flow::Forward, "{line}");
        assert!(
            client
                .session
                .take_forwarded_request()
                .is_some_and(|forwarded| forwarded.queue.is_none())
        );
    }
    node.check(&mut client, &[("MULTI", "+OK"), ("PING", "+QUEUED"), ("SET k v", "+QUEUED")]);
    node.check(&mut client, &[("SELECT 3", "+QUEUED")]);
    assert_eq!(flow(&mut node, &mut client, "EXEC"), Flow::Forward);
    let forwarded = client.session.take_forwarded_request().expect("it is forwarded");
    assert_eq!((forwarded.selects, forwarded.watched, forwarded.writes), (Some(3), true, true));
    let queue = forwarded.queue.expect("EXEC carries the queued commands");
    assert_eq!(
        queue.commands().map(|args| args.name().to_vec()).collect::<Vec<_>>(),
        [b"PING".to_vec(), b"SET".to_vec(), b"SELECT".to_vec()]
    );
    node.check(&mut client, &[("GET k", "$4 here"), ("EXEC", "-ERR EXEC without MULTI")]);
    // The leader did not execute the transaction, so it is restored as if it had just been queued.
    client.session.put_queue_back(*queue);
    node.check(&mut client, &[("INCR n", "+QUEUED")]);
    become_one(&node, Role::Leading);
    node.check(&mut client, &[("EXEC", "*4 +PONG +OK +OK :1")]);
}

#[test]
fn a_transaction_with_local_commands_runs_in_any_role_unless_it_uses_data() {
    let mut node = follower();
    let mut client = node.client();
    let queued = [("MULTI", "+OK"), ("CONFIG SET timeout 5", "+QUEUED"), ("PING", "+QUEUED")];
    for role in [Role::Deposed, Role::Recovering, Role::Loading, Role::Following] {
        become_one(&node, role);
        node.check(&mut client, &queued);
        node.check(&mut client, &[("EXEC", "*2 +OK +PONG")]);
        for line in ["GET k", "SET k v", "PUBLISH c m"] {
            node.check(&mut client, &queued);
            node.run(&mut client, line);
            let reply = node.run(&mut client, "EXEC");
            assert!(reply.starts_with("-EXECABORT"), "{role:?}, {line}: {reply}");
        }
    }
    node.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED"), ("DISCARD", "+OK")]);
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
}

#[test]
fn a_watch_on_a_lost_leader_aborts_exec() {
    let mut node = follower();
    let mut client = node.client();
    node.run(&mut client, "CONSISTENCY eventual");
    for role in [Role::Following, Role::Leading] {
        become_one(&node, Role::Following);
        assert_eq!(flow(&mut node, &mut client, "WATCH k"), Flow::Forward);
        client.session.on_leader_lost();
        node.check(&mut client, &[("GET k", "$4 here"), ("MULTI", "+OK"), ("GET k", "+QUEUED")]);
        become_one(&node, role);
        node.check(&mut client, &[("EXEC", "*-1")]);
    }
    node.check(&mut client, &[("MULTI", "+OK"), ("GET k", "+QUEUED"), ("EXEC", "*1 $4 here")]);
    become_one(&node, Role::Following);
    for line in ["UNWATCH", "DISCARD"] {
        assert_eq!(flow(&mut node, &mut client, "WATCH k"), Flow::Forward);
        client.session.on_leader_lost();
        node.run(&mut client, line);
        let is_over = line == "UNWATCH";
        node.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
        let expected = if is_over { Flow::Forward } else { Flow::Continue };
        node.run(&mut client, "EXEC");
        assert_eq!(client.flow, expected, "{line}");
    }
}

#[test]
fn a_transaction_without_a_leader_runs_none_of_its_commands() {
    let mut node = follower();
    let mut client = node.client();
    node.node.replica.replication.set_leader(None);
    assert!(node.run(&mut client, "SET k v").starts_with("-MASTERDOWN"));
    node.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
    assert!(node.run(&mut client, "EXEC").starts_with("-EXECABORT"));
    node.node.replica.replication.set_leader(leader_at(1));
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
}

#[test]
fn a_watch_from_before_the_node_became_a_follower_aborts_exec() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(&mut client, &[("WATCH k", "+OK"), ("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
    become_one(&node, Role::Following);
    node.check(&mut client, &[("EXEC", "*-1")]);
    become_one(&node, Role::Leading);
    node.check(&mut client, &[("WATCH k", "+OK")]);
    become_one(&node, Role::Following);
    node.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED"), ("EXEC", "*-1")]);
    become_one(&node, Role::Leading);
    node.check(&mut client, &[("WATCH k", "+OK"), ("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
    become_one(&node, Role::Following);
    become_one(&node, Role::Leading);
    node.check(&mut client, &[("EXEC", "*-1")]);
    assert_eq!(node.node.replica.keyspace.sequencer().last_lsn(), Lsn::ZERO);
}

#[test]
fn commands_after_a_forwarded_one_are_forwarded_or_wait() {
    let mut node = follower();
    let mut client = node.client();
    node.run(&mut client, "CONSISTENCY eventual");
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
    client.session.set_in_flight(1, 0);
    for line in ["GET k", "INCR n", "WATCH k"] {
        assert_eq!(flow(&mut node, &mut client, line), Flow::Forward, "{line}");
    }
    for line in ["MULTI", "EXEC", "PING", "SELECT 1", "NONSENSE", "GET", "SUBSCRIBE c", "RESET"] {
        assert_eq!(flow(&mut node, &mut client, line), Flow::Retry, "{line}");
    }
    client.session.set_in_flight(2_000, 0);
    assert_eq!(
        flow(&mut node, &mut client, "SET k v"),
        Flow::Retry,
        "the commands in flight are limited"
    );
    client.session.set_in_flight(1, 2 << 20);
    assert_eq!(
        flow(&mut node, &mut client, "SET k v"),
        Flow::Retry,
        "the bytes in flight are limited"
    );
    become_one(&node, Role::Leading);
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Retry);
    client.session.set_in_flight(0, 0);
    node.check(&mut client, &[("SET k v", "+OK")]);
}

#[test]
fn a_node_without_a_role_runs_only_local_commands() {
    for (role, code) in [
        (Role::Loading, "-LOADING"),
        (Role::Recovering, "-LOADING"),
        (Role::Deposed, "-MASTERDOWN"),
    ] {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
        become_one(&node, role);
        let discarded = format!("-EXECABORT Transaction discarded because of: {}", &code[1..]);
        assert!(node.run(&mut client, "EXEC").starts_with(&discarded));
        for line in ["GET k", "SET k v", "DBSIZE", "WATCH k"] {
            assert!(node.run(&mut client, line).starts_with(code), "{line}");
        }
        node.check(&mut client, &[("MULTI", "+OK")]);
        assert!(node.run(&mut client, "SET k v").starts_with(code));
        assert!(node.run(&mut client, "EXEC").starts_with("-EXECABORT"));
        node.check(&mut client, &[("PING", "+PONG"), ("CONFIG SET maxclients 99", "+OK")]);
    }
}

#[test]
fn a_leader_with_too_few_followers_refuses_writes() {
    let mut node = test_node(1);
    let mut client = node.client();
    node.check(&mut client, &[("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
    node.node.replica.replication.set_admission(true, false);
    node.node
        .replica
        .special
        .store(Replica::WRITES_RESTRICTED, std::sync::atomic::Ordering::SeqCst);
    let noreplicas = "-NOREPLICAS Not enough good replicas to write.";
    assert_eq!(
        node.run(&mut client, "EXEC"),
        "-EXECABORT Transaction discarded because of: NOREPLICAS Not enough good replicas to write."
    );
    node.check(&mut client, &[("SET k v", noreplicas), ("GET k", "$-1"), ("MULTI", "+OK")]);
    node.check(&mut client, &[("SET k v", noreplicas)]);
    assert!(node.run(&mut client, "EXEC").starts_with("-EXECABORT"));
}

#[test]
fn a_forwarded_command_is_not_forwarded_again() {
    let mut node = test_node(1);
    let mut client = node.peer();
    node.check(&mut client, &[("SET k v", "+OK")]);
    become_one(&node, Role::Following);
    for line in ["SET k v", "GET k", "MULTI", "SESSION TOKEN"] {
        assert!(node.run(&mut client, line).starts_with("-NOTDONE this node"), "{line}");
        assert_eq!(client.flow, Flow::Close, "the later commands must not run either");
    }
}

#[test]
fn client_reply_also_suppresses_forwarded_replies() {
    let mut node = follower();
    let mut client = node.client();
    node.run(&mut client, "CLIENT REPLY SKIP");
    for heard in [false, true] {
        assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
        assert_eq!(
            client.session.take_forwarded_request().map(|forwarded| forwarded.heard),
            Some(heard)
        );
    }
    node.run(&mut client, "CLIENT REPLY OFF");
    for _ in 0..2 {
        assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
        assert_eq!(
            client.session.take_forwarded_request().map(|forwarded| forwarded.heard),
            Some(false)
        );
    }
}

/// Makes the node a member of a cluster that elects its leader.
fn managed(node: &TestNode) {
    node.node.replica.topology.set_managed(true);
}

#[test]
fn a_refused_forwarded_command_gets_the_final_commit_position() {
    let mut node = test_node(1);
    managed(&node);
    node.node.replica.replication.set_epochs(epochs(&[(1, 1)]));
    let mut peer = node.peer();
    node.check(&mut peer, &[("SET k v", "+OK")]);
    node.node.replica.replication.set_final_commit(Lsn(1));
    become_one(&node, Role::Deposed);
    // A handover's pause delays clients' writes, but not the refusal that another node gets.
    node.node.replica.pause(trefoil_replica::Held::Writes, trefoil_node::testing::START_MS + 9_000);
    let position = Position { epoch: Epoch(1), lsn: Lsn(1) };
    let token = Token::new(node.node.replica.replication.cluster(), position);
    let expected = format!("-NOTDONE {}", token.encode());
    node.check(&mut peer, &[("SET k w", &expected)]);
    node.node.replica.unpause();
    // A node that becomes the leader again has a new role generation.
    become_one(&node, Role::Leading);
    node.node
        .replica
        .special
        .store(Replica::WRITES_RESTRICTED, std::sync::atomic::Ordering::SeqCst);
    node.check(&mut peer, &[("GET k", &expected)]);
    let mut late = node.peer();
    node.check(&mut late, &[("GET k", "$1 v")]);
}

#[test]
fn commands_wait_for_a_leader_until_the_timeout() {
    let mut node = test_node(1);
    managed(&node);
    let (mut client, mut queueing) = (node.client(), node.client());
    node.check(&mut client, &[("SET k here", "+OK")]);
    become_one(&node, Role::Deposed);
    node.check(&mut queueing, &[("MULTI", "+OK"), ("SET k v", "+QUEUED"), ("PING", "+QUEUED")]);
    assert_eq!(flow(&mut node, &mut queueing, "EXEC"), Flow::Retry);
    for line in ["GET k", "SET k v", "WATCH k", "WAIT 0 0"] {
        assert_eq!(flow(&mut node, &mut client, line), Flow::Retry, "{line}");
    }
    node.check(&mut client, &[("PING", "+PONG")]);
    node.pass_ms(4_999);
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Retry);
    node.pass_ms(1);
    assert!(
        node.run(&mut client, "SET k v").starts_with("-MASTERDOWN there is currently no leader")
    );
    assert!(node.run(&mut queueing, "EXEC").starts_with("-EXECABORT"));
    node.check(&mut queueing, &[("EXEC", "-ERR EXEC without MULTI"), ("MULTI", "+OK")]);
    // The pending transaction goes to the next leader.
    become_one(&node, Role::Following);
    node.check(&mut queueing, &[("SET k v", "+QUEUED")]);
    assert_eq!(flow(&mut node, &mut queueing, "EXEC"), Flow::Forward);
    become_one(&node, Role::Leading);
    node.check(&mut client, &[("GET k", "$4 here")]);
    become_one(&node, Role::Deposed);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry, "the timeout restarts");
    configure(&node, "leader-wait", "0");
    assert!(node.run(&mut client, "GET k").starts_with("-MASTERDOWN"));
}

#[test]
fn a_command_that_the_leader_refused_is_retried_after_a_backoff() {
    let mut node = follower();
    let mut client = node.client();
    assert!(
        !client.session.try_back_off(&node.node, LEADER, START_MS),
        "no other leader will be elected"
    );
    managed(&node);
    assert!(client.session.try_back_off(&node.node, LEADER, START_MS));
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Retry);
    node.pass_ms(50);
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
    assert!(client.session.try_back_off(&node.node, LEADER, START_MS + 50));
    node.node
        .replica
        .replication
        .set_leader(leader_at(1).map(|link| LeaderLink { node: Some(NodeId(8)), ..link }));
    assert_eq!(
        flow(&mut node, &mut client, "SET k v"),
        Flow::Forward,
        "another node is the leader"
    );
    // Commands in flight must be answered or returned first.
    client.session.set_in_flight(1, 0);
    node.node.replica.replication.set_leader(leader_at(1));
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Retry);
}

#[test]
fn wait_continues_on_the_next_leader_if_its_writes_are_committed() {
    let mut node = test_node(1);
    managed(&node);
    for (final_commit, expected) in [(1, Flow::Forward), (0, Flow::Continue)] {
        become_one(&node, Role::Leading);
        let mut client = node.client();
        node.check(&mut client, &[("SET k v", "+OK"), ("WAIT 1 0", "")]);
        assert_eq!(client.flow, Flow::Retry);
        let target = client.session.waiting.as_ref().map(|it| it.target).expect("it waits");
        node.node.replica.replication.set_final_commit(if final_commit == 0 {
            Lsn::ZERO
        } else {
            target
        });
        become_one(&node, Role::Following);
        let answer = node.run(&mut client, "WAIT 1 0");
        assert_eq!(client.flow, expected, "{answer}");
        assert_eq!(answer.is_empty(), expected == Flow::Forward);
        assert!(client.session.waiting.is_none());
    }
}

#[test]
fn writes_on_a_new_leader_wait_for_its_followers() {
    let mut node = test_node(1);
    managed(&node);
    let mut client = node.client();
    node.node.replica.replication.set_admission(true, false);
    node.node
        .replica
        .special
        .store(Replica::WRITES_RESTRICTED, std::sync::atomic::Ordering::SeqCst);
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Retry);
    node.check(&mut client, &[("GET k", "$-1")]);
    node.pass_ms(5_000);
    assert!(node.run(&mut client, "SET k v").starts_with("-NOREPLICAS"));
    node.node.replica.replication.set_admission(false, false);
    node.check(&mut client, &[("SET k v", "+OK")]);
    node.node.replica.replication.set_admission(true, false);
    assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Retry, "the timeout restarts");
}

#[test]
fn a_leader_found_during_the_turn_wakes_the_commands_that_wait_for_one() {
    let mut node = follower();
    managed(&node);
    node.node.replica.replication.set_leader(None);
    let mut client = node.client();
    let worker = &mut node.workers[0];
    worker.begin_turn(START_MS);
    node.node.replica.replication.set_leader(leader_at(1));
    client.run_within_turn(worker, &[b"SET", b"k", b"v"]);
    let _wake = worker.end_turn();
    assert_eq!(client.flow, Flow::Retry);
    assert!(worker.router().has_missed_a_change());
}
