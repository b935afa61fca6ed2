//! Tests of blocking commands, from the start of the wait to the reply.

use trefoil_node::mail::Mail;
use trefoil_node::testing::{TestClient, TestNode};
use trefoil_node::worker::Flow;
use trefoil_replica::single_leader::replication::Role;

use crate::test_node;

/// Runs a command and checks that it blocks.
fn wait(node: &mut TestNode, client: &mut TestClient, line: &str) {
    assert_eq!((node.run(client, line).as_str(), client.flow), ("", Flow::Wait), "{line}");
}

/// The ids of the sessions that were mailed a `Resume`, in order.
fn resumed(node: &TestNode) -> Vec<u64> {
    let mail = node.mail().into_iter().map(|(worker, mail)| match mail {
        Mail::Resume(address) if address.worker == worker => address.id,
        _ => panic!("only blocked clients get mail"),
    });
    mail.collect()
}

#[test]
fn blocked_clients_are_served_in_fifo_order_across_workers() {
    let mut node = test_node(3);
    let mut clients = [node.client_on(2), node.client_on(0), node.client_on(1)];
    for client in &mut clients {
        wait(&mut node, client, "BLPOP q 0");
    }
    let mut pusher = node.client_on(1);
    assert!(node.run(&mut pusher, "INFO clients").contains("blocked_clients:3 "));
    assert!(node.run(&mut pusher, "CLIENT LIST ID 1").contains(" flags=b "));
    node.check(&mut pusher, &[("RPUSH q a b", ":2"), ("EXISTS q", ":0")]);
    assert_eq!(resumed(&node), [1, 2]);
    let [first, second, third] = &mut clients;
    node.check(first, &[("BLPOP q 0", "*2 $1 q $1 a"), ("PING", "+PONG")]);
    node.check(second, &[("BLPOP q 0", "*2 $1 q $1 b")]);
    wait(&mut node, third, "BLPOP q 0");
    assert!(node.run(&mut pusher, "INFO clients").contains("blocked_clients:1 "));
    assert!(node.run(&mut pusher, "CLIENT LIST ID 1").contains(" flags=N "));
}

#[test]
fn a_blocked_claim_keeps_its_timeout_when_another_client_takes_the_idle_entry() {
    const CLAIM: &str = "XREADGROUP GROUP g b BLOCK 150 CLAIM 100 STREAMS s >";
    let mut node = test_node(2);
    let (mut first, mut second) = (node.client_on(0), node.client_on(1));
    node.check(&mut first, &[("XADD s 1 f v", "$3 1-0"), ("XGROUP CREATE s g 0", "+OK")]);
    node.run(&mut first, "XREADGROUP GROUP g a STREAMS s >");
    for millis in [99, 1] {
        wait(&mut node, &mut first, CLAIM);
        wait(&mut node, &mut second, CLAIM);
        node.pass_ms(millis);
    }
    node.check(&mut first, &[(CLAIM, "*1 *2 $1 s *1 *4 $3 1-0 *2 $1 f $1 v :100 :1")]);
    wait(&mut node, &mut second, CLAIM);
    node.pass_ms(50);
    node.check(&mut second, &[(CLAIM, "*-1")]);
}

#[test]
fn blocked_clients_see_only_the_final_state_of_a_transaction() {
    let mut node = test_node(1);
    let (mut client, mut pusher) = (node.client(), node.client());
    wait(&mut node, &mut client, "BLPOP a b 0");
    let queue = |node: &mut TestNode, pusher: &mut TestClient, lines: &[&str]| {
        node.check(pusher, &[("MULTI", "+OK")]);
        lines.iter().for_each(|line| assert_eq!(node.run(pusher, line), "+QUEUED"));
        node.run(pusher, "EXEC")
    };
    assert_eq!(queue(&mut node, &mut pusher, &["RPUSH a x", "DEL a"]), "*2 :1 :1");
    assert!(resumed(&node).is_empty());
    assert_eq!(
        queue(&mut node, &mut pusher, &["RPUSH b 1", "RPUSH a 2", "LPUSH a 3"]),
        "*3 :1 :1 :2"
    );
    assert_eq!(resumed(&node), [1]);
    node.check(&mut client, &[("BLPOP a b 0", "*2 $1 a $1 3")]);
    node.check(&mut pusher, &[("LRANGE a 0 -1", "*1 $1 2"), ("LRANGE b 0 -1", "*1 $1 1")]);
    let lines = ["BLPOP none 0", "BLMOVE none a LEFT LEFT 0", "BLMPOP 0 2 none a LEFT"];
    assert_eq!(queue(&mut node, &mut pusher, &lines), "*3 *-1 $-1 *2 $1 a *1 $1 2");
}

#[test]
fn a_moved_element_serves_clients_blocked_on_its_destination() {
    let mut node = test_node(2);
    let mut clients = [node.client(), node.client_on(1), node.client()];
    let lines = ["BLMOVE b c LEFT LEFT 0", "BRPOPLPUSH a b 0", "BLMPOP 0 1 c RIGHT COUNT 5"];
    for (client, line) in clients.iter_mut().zip(lines) {
        wait(&mut node, client, line);
    }
    let mut pusher = node.client();
    let before = node.node.replica.keyspace.sequencer().last_lsn();
    node.check(&mut pusher, &[("RPUSH a x", ":1"), ("EXISTS a b c", ":0")]);
    assert_eq!(
        node.node.replica.keyspace.sequencer().last_lsn().0,
        before.0 + 1,
        "it is one record"
    );
    for ((client, line), answer) in
        clients.iter_mut().zip(lines).zip(["$1 x", "$1 x", "*2 $1 c *1 $1 x"])
    {
        node.check(client, &[(line, answer)]);
    }
}

#[test]
fn any_command_that_creates_a_list_or_sorted_set_wakes_clients() {
    let mut node = test_node(1);
    let (mut client, mut other) = (node.client(), node.client());
    node.check(&mut other, &[("RPUSH l 1 2 3", ":3"), ("ZADD z 1 a 2 b", ":2")]);
    let steps = [
        ("BLPOP k 0", "COPY l k", ":1", "*2 $1 k $1 1"),
        ("BRPOP m 0", "RENAME l m", "+OK", "*2 $1 m $1 3"),
        ("BZPOPMAX y 0", "RENAME z y", "+OK", "*3 $1 y $1 b $1 2"),
        ("BZPOPMIN z 0", "ZINCRBY z 5 m", "$1 5", "*3 $1 z $1 m $1 5"),
        ("BZMPOP 0 1 z MAX", "ZUNIONSTORE z 1 y", ":1", "*2 $1 z *1 *2 $1 a $1 1"),
        ("BLPOP w 0", "LMOVE m w RIGHT LEFT", "$1 2", "*2 $1 w $1 2"),
    ];
    for (line, cause, reply, answer) in steps {
        wait(&mut node, &mut client, line);
        node.check(&mut other, &[(cause, reply)]);
        node.check(&mut client, &[(line, answer)]);
    }
}

#[test]
fn swapdb_serves_clients_from_the_swapped_database() {
    let mut node = test_node(1);
    let (mut client, mut other) = (node.client(), node.client());
    wait(&mut node, &mut client, "BLPOP k 0");
    node.check(&mut other, &[("SELECT 1", "+OK"), ("RPUSH k 1 2", ":2")]);
    assert!(resumed(&node).is_empty());
    node.check(&mut other, &[("SWAPDB 0 1", "+OK"), ("SELECT 0", "+OK"), ("LLEN k", ":1")]);
    node.check(&mut client, &[("BLPOP k 0", "*2 $1 k $1 1")]);
}

#[test]
fn another_type_wakes_no_client_and_a_wrong_destination_is_an_error() {
    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    let mut node = test_node(1);
    let (mut client, mut other) = (node.client(), node.client());
    wait(&mut node, &mut client, "BLMOVE a b LEFT LEFT 0");
    node.check(&mut other, &[("ZADD a 1 x", ":1"), ("DEL a", ":1"), ("SET b x", "+OK")]);
    wait(&mut node, &mut client, "BLMOVE a b LEFT LEFT 0");
    node.check(&mut other, &[("RPUSH a 1", ":1"), ("LLEN a", ":1")]);
    node.check(&mut client, &[("BLMOVE a b LEFT LEFT 0", WRONG_TYPE)]);
    node.check(&mut other, &[("DEL a", ":1")]);
    wait(&mut node, &mut client, "BLPOP b2 a 0");
    node.check(&mut other, &[("SET b2 x", "+OK"), ("RPUSH a 1", ":1"), ("LLEN a", ":1")]);
    node.check(&mut client, &[("BLPOP b2 a 0", WRONG_TYPE)]);
}

#[test]
fn a_client_that_has_timed_out_pops_nothing() {
    let mut node = test_node(1);
    let (mut client, mut pusher) = (node.client(), node.client());
    wait(&mut node, &mut client, "BLMOVE q r LEFT LEFT 0.05");
    node.pass_ms(49);
    wait(&mut node, &mut client, "BLMOVE q r LEFT LEFT 0.05");
    node.pass_ms(1);
    node.check(&mut client, &[("BLMOVE q r LEFT LEFT 0.05", "*-1"), ("PING", "+PONG")]);
    node.check(&mut pusher, &[("RPUSH q x", ":1"), ("LLEN q", ":1")]);
    assert!(resumed(&node).is_empty());
}

#[test]
fn a_served_client_gets_its_reply_despite_a_timeout_or_a_pause() {
    let mut node = test_node(2);
    let (mut client, mut pusher) = (node.client(), node.client_on(1));
    wait(&mut node, &mut client, "BLPOP q 1");
    node.check(&mut pusher, &[("RPUSH q x", ":1"), ("CLIENT PAUSE 5000 ALL", "+OK")]);
    node.pass_ms(2_000);
    node.check(&mut client, &[("BLPOP q 1", "*2 $1 q $1 x")]);
}

#[test]
fn client_unblock_ends_a_blocking_command() {
    let mut node = test_node(2);
    let (mut client, mut other) = (node.client_on(1), node.client());
    for (line, reply) in [
        ("CLIENT UNBLOCK 1", "*-1"),
        ("CLIENT UNBLOCK 1 TIMEOUT", "*-1"),
        ("CLIENT UNBLOCK 1 ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        wait(&mut node, &mut client, "BLPOP q 0");
        node.check(&mut other, &[(line, ":1"), (line, ":0"), ("CLIENT UNBLOCK 2", ":0")]);
        assert_eq!(resumed(&node), [1]);
        node.check(&mut client, &[("BLPOP q 0", reply)]);
        node.check(&mut other, &[(line, ":0")]);
    }
}

#[test]
fn nothing_is_popped_for_a_disconnected_client() {
    let mut node = test_node(1);
    let (mut client, mut pusher) = (node.client(), node.client());
    wait(&mut node, &mut client, "BLPOP q p 0");
    node.workers[0].close(&mut client.session);
    node.check(&mut pusher, &[("RPUSH q x", ":1"), ("LLEN q", ":1")]);
    assert!(node.run(&mut pusher, "INFO clients").contains("blocked_clients:0 "));
    assert!(resumed(&node).is_empty());
}

#[test]
fn replies_stay_dropped_while_and_after_waiting() {
    let mut node = test_node(1);
    let (mut client, mut pusher) = (node.client(), node.client());
    node.check(&mut client, &[("CLIENT REPLY SKIP", "")]);
    wait(&mut node, &mut client, "BLPOP q 0");
    node.check(&mut pusher, &[("RPUSH q x", ":1")]);
    node.check(&mut client, &[("BLPOP q 0", ""), ("PING", "+PONG")]);
}

#[test]
fn a_blocked_client_moves_to_the_next_leader_after_a_role_change() {
    let mut node = test_node(1);
    let mut client = node.client();
    wait(&mut node, &mut client, "BLPOP q 0");
    node.node.replica.replication.set_role(Role::Following);
    // No leader is known, so it waits for one, and no longer for the key.
    wait(&mut node, &mut client, "BLPOP q 0");
    node.node.replica.replication.set_role(Role::Leading);
    let mut pusher = node.client();
    node.check(&mut pusher, &[("RPUSH q x", ":1"), ("LLEN q", ":1")]);
    node.check(&mut client, &[("BLPOP q 0", "*2 $1 q $1 x")]);
}
