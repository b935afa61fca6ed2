//! Sessions across role changes, and tokens that no node has issued.

use trefoil_clock::{ClusterId, Epoch, Lsn, Position};
use trefoil_node::testing::{TestClient, TestNode};
use trefoil_node::worker::Flow;
use trefoil_replica::single_leader::replication::Role;
use trefoil_replication::single_leader::Token;

use crate::roles::{answer_probe, become_one, deliver, epochs, flow, follower};

fn at(epoch: u64, lsn: u64) -> Position {
    Position { epoch: Epoch(epoch), lsn: Lsn(lsn) }
}

fn resume(epoch: u64, lsn: u64) -> String {
    format!("SESSION RESUME {}", Token::new(ClusterId(2), at(epoch, lsn)).encode())
}

/// A client of the follower that has made its first read.
fn reader(node: &mut TestNode) -> TestClient {
    let mut client = node.client();
    assert_eq!(flow(node, &mut client, "GET k"), Flow::Retry);
    answer_probe(node, 1);
    node.check(&mut client, &[("GET k", "$4 here")]);
    client
}

fn code(node: &mut TestNode, client: &mut TestClient, line: &str) -> String {
    node.run(client, line).split(' ').next().unwrap_or_default().to_owned()
}

fn assert_lost(node: &mut TestNode, client: &mut TestClient) {
    node.check(client, &[("CONSISTENCY session", "+OK")]);
    for line in ["GET k", "SET k v", "SCAN 0", "WATCH k", "EVAL return 0", "SESSION TOKEN"] {
        assert_eq!(code(node, client, line), "-LOSTBRANCH", "{line}");
    }
    node.check(client, &[("PING", "+PONG"), ("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
    assert!(node.run(client, "EXEC").contains("because of: LOSTBRANCH"));
}

#[test]
fn a_lost_session_runs_no_data_command_in_either_role() {
    for role in [Role::Following, Role::Leading] {
        let mut node = follower();
        let mut client = node.client();
        assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
        deliver(&node, &mut client, 1, 5);
        // The reply of the next leader arrives before its epoch table.
        assert_eq!(flow(&mut node, &mut client, "SET j v"), Flow::Forward);
        deliver(&node, &mut client, 2, 3);
        node.node.replica.replication.set_epochs(epochs(&[(1, 1), (2, 2)]));
        become_one(&node, role);
        assert_lost(&mut node, &mut client);
        node.check(&mut client, &[(&resume(1, 1), "+OK"), ("GET k", "$4 here")]);
    }
}

#[test]
fn a_client_that_does_not_know_sessions_gets_the_error_once() {
    for line in ["GET k", "SET k v"] {
        let mut node = follower();
        let mut client = node.client();
        assert_eq!(flow(&mut node, &mut client, "SET k v"), Flow::Forward);
        deliver(&node, &mut client, 1, 5);
        node.node.replica.replication.set_epochs(epochs(&[(1, 1), (2, 2)]));
        become_one(&node, Role::Leading);
        assert_eq!(code(&mut node, &mut client, line), "-LOSTBRANCH");
        node.check(&mut client, &[("GET k", "$4 here")]);
    }
}

#[test]
fn an_unverified_token_binds_only_its_own_connection() {
    let mut node = follower();
    let (mut other, mut client) = (reader(&mut node), node.client());
    node.node.replica.replication.set_leader(None);
    node.check(&mut client, &[(&resume(1, 5), "+OK")]);
    assert_eq!(flow(&mut node, &mut client, "GET k"), Flow::Retry);
    node.check(&mut other, &[("GET k", "$4 here")]);
    node.node.replica.replication.set_epochs(epochs(&[(1, 1), (2, 2)]));
    assert_eq!(code(&mut node, &mut client, "GET k"), "-TRYAGAIN", "the table may be outdated");
    become_one(&node, Role::Leading);
    assert_lost(&mut node, &mut client);
    node.check(&mut other, &[("GET k", "$4 here")]);
}

#[test]
fn the_leader_confirms_or_disproves_a_token() {
    let mut node = follower();
    let (mut other, mut client) = (reader(&mut node), node.client());
    assert_eq!(flow(&mut node, &mut client, &resume(1, 9)), Flow::Retry);
    answer_probe(&node, 8);
    assert_eq!(code(&mut node, &mut client, &resume(1, 9)), "-ERR");
    node.check(&mut other, &[("GET k", "$4 here")]);
    assert_eq!(flow(&mut node, &mut client, &resume(1, 8)), Flow::Retry);
    answer_probe(&node, 8);
    node.check(&mut client, &[(&resume(1, 8), "+OK")]);
    assert_eq!(flow(&mut node, &mut other, "GET k"), Flow::Retry, "the session is shared");
}

#[test]
fn a_token_that_is_disproved_late_fails_one_command() {
    let mut node = follower();
    let mut client = node.client();
    assert_eq!(flow(&mut node, &mut client, &resume(1, 9)), Flow::Retry);
    node.pass_ms(100);
    node.check(&mut client, &[(&resume(1, 9), "+OK")]);
    answer_probe(&node, 1);
    assert_eq!(code(&mut node, &mut client, "GET k"), "-ERR");
    node.check(&mut client, &[("GET k", "$4 here")]);
}

#[test]
fn a_reload_concerns_only_the_connections_that_used_the_old_data() {
    let mut node = follower();
    let (mut old, mut idle) = (reader(&mut node), node.client());
    node.node.replica.sessions.on_data_replaced(at(1, 9));
    node.node.replica.replication.set_epochs(epochs(&[(1, 1), (2, 5)]));
    assert_lost(&mut node, &mut old);
    node.check(&mut old, &[("CLIENT SETNAME shop", "+OK")]);
    assert_lost(&mut node, &mut old);
    become_one(&node, Role::Leading);
    assert_lost(&mut node, &mut old);
    node.check(&mut idle, &[("CLIENT SETNAME shop", "+OK"), ("GET k", "$4 here")]);
    node.check(&mut old, &[("RESET", "+RESET"), ("GET k", "$4 here")]);
}

#[test]
fn a_leader_calls_nothing_lost_before_its_epoch_has_committed() {
    let mut node = follower();
    become_one(&node, Role::Leading);
    let mut client = node.client();
    node.run(&mut client, "SET k second");
    node.node.replica.replication.set_epochs(epochs(&[(1, 1), (2, 2)]));
    for (acknowledged, expected) in [(1, ["-TRYAGAIN"; 2]), (2, ["-LOSTBRANCH", "-ERR"])] {
        node.node.replica.replication.set_remote(Some(Lsn(acknowledged)));
        // The second token is from another leader of the same epoch.
        let codes = [resume(1, 2), resume(2, 3)].map(|it| code(&mut node, &mut client, &it));
        assert_eq!(codes, expected);
    }
}
