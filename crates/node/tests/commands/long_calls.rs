//! Tests that no command on a large collection makes other clients wait.

use std::sync::Arc;

use trefoil_node::mail::Mail;
use trefoil_node::testing::{START_MS, TestClient, TestNode};
use trefoil_node::worker::Flow;

use crate::test_node;

/// A collection of this size makes commands move to the background thread.
const ELEMENTS: usize = 30_000;

/// The most rows that one transaction may touch. These collections have more than a thousand.
const ROWS_MAX: u64 = 300;

/// Creates a collection. `words` returns the arguments for each element.
fn fill(
    node: &mut TestNode,
    client: &mut TestClient,
    add: [&str; 2],
    words: fn(usize) -> Vec<String>,
) {
    for start in (0..ELEMENTS).step_by(100) {
        let words: Vec<String> = (start..start + 100).flat_map(words).collect();
        let all: Vec<&[u8]> = add
            .iter()
            .copied()
            .chain(words.iter().map(|word| &word[..]))
            .map(str::as_bytes)
            .collect();
        node.run_words(client, &all);
    }
}

fn filled(node: &mut TestNode) -> TestClient {
    let mut client = node.client();
    fill(node, &mut client, ["RPUSH", "l"], |i| vec![format!("value:{i}")]);
    fill(node, &mut client, ["SADD", "s"], |i| vec![format!("member:{i}")]);
    fill(node, &mut client, ["HSET", "h"], |i| vec![format!("field:{i}"), "value".into()]);
    fill(node, &mut client, ["ZADD", "z"], |i| vec![i.to_string(), format!("member:{i}")]);
    client
}

/// A command that asks for many elements by name.
fn ask(command: &str, name: &str) -> String {
    let names: String = (0..20_000).map(|i| format!(" {name}:{i}")).collect();
    format!("{command}{names}")
}

#[test]
fn no_command_holds_its_locks_while_it_scans_a_large_collection() {
    let mut node = test_node(1);
    let mut client = filled(&mut node);
    for (line, begin) in [
        ("LRANGE l 0 -1", "*30000 $7 value:0"),
        ("LPOS l value:29999", ":29999"),
        ("LINSERT l BEFORE value:29999 new", ":30001"),
        ("LREM l 0 new", ":1"),
        ("SORT l ALPHA LIMIT 0 1", "*1 $7 value:0"),
        ("SMEMBERS s", "*30000 $"),
        ("SUNIONSTORE s2 s none", ":30000"),
        ("SINTERSTORE s2 s s2", ":30000"),
        ("SDIFF s s2", "*0"),
        ("SRANDMEMBER s 20000", "*20000 $"),
        ("SPOP s2 20000", "*20000 $"),
        ("SCARD s2", ":10000"),
        ("HGETALL h", "*60000 $"),
        ("HSCAN h 0 COUNT 30000", "*2 $1 0 *60000 $"),
        ("SSCAN s 0 COUNT 30000", "*2 $1 0 *30000 $"),
        ("ZSCAN z 0 COUNT 30000", "*2 $1 0 *60000 $"),
        (&ask("HMGET h", "field"), "*20000 $5 value"),
        (&ask("SMISMEMBER s", "member"), "*20000 :1"),
        (&ask("ZMSCORE z", "member"), "*20000 $1 0"),
        ("HRANDFIELD h -20000", "*20000 $"),
        ("ZRANGE z 0 -1", "*30000 $8 member:0"),
        ("ZRANGESTORE z2 z 0 -1", ":30000"),
        ("ZUNIONSTORE z2 2 z s", ":30000"),
        ("ZREMRANGEBYSCORE z2 -inf +inf", ":30000"),
        ("EXISTS z2", ":0"),
        ("COPY l l2", ":1"),
        ("MOVE l2 1", ":1"),
        ("EXISTS l2", ":0"),
        ("SELECT 1", "+OK"),
        ("COPY l2 l2 DB 0", ":1"),
        ("MOVE l2 0", ":0"),
        ("SELECT 0", "+OK"),
        ("RENAME l2 l3", "+OK"),
        ("LTRIM l3 20000 -1", "+OK"),
        ("LLEN l3", ":10000"),
        ("LPOP l3 9000", "*9000 $11 value:20000"),
        ("EXPIRE h 100", ":1"),
        ("PERSIST h", ":1"),
        ("DEL l s h z", ":4"),
    ] {
        node.node.replica.keyspace.take_most_rows();
        let reply = node.run(&mut client, line);
        assert!(reply.starts_with(begin), "{line}: {reply:.100}");
        let rows = node.node.replica.keyspace.take_most_rows();
        assert!(rows <= ROWS_MAX, "{line} touches {rows} rows while it holds its keys");
    }
    let steps = (1..10_000).take_while(|_| node.node.replica.keyspace.free_lazily(10)).count();
    assert!(steps > 300, "DEL leaves large values to the lazy-free queue: {steps}");
}

#[test]
fn dump_and_restore_of_large_collections_hold_locks_briefly() {
    let mut node = test_node(1);
    let mut client = filled(&mut node);
    for key in [&b"l"[..], b"s", b"h", b"z"] {
        node.node.replica.keyspace.take_most_rows();
        let reply = node.run_words(&mut client, &[b"DUMP", key]);
        let start = reply.iter().position(|&byte| byte == b'\n').expect("a bulk") + 1;
        let payload = &reply[start..reply.len() - 2];
        let words = [&b"RESTORE"[..], b"copy", b"0", payload, b"REPLACE"];
        assert_eq!(node.run_words(&mut client, &words), b"+OK\r\n");
        let rows = node.node.replica.keyspace.take_most_rows();
        assert!(rows <= ROWS_MAX, "{rows} rows");
        assert_eq!(node.run_words(&mut client, &[b"DUMP", b"copy"]).len(), reply.len());
    }
}

/// Runs a command on the background thread, and calls `meanwhile` before it fetches the reply.
fn hand_over(
    node: &mut TestNode,
    client: &mut TestClient,
    line: &str,
    meanwhile: impl FnOnce(&mut TestNode),
) -> String {
    let shared = Arc::clone(&node.node);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| shared.long_calls.run(&*shared.post));
        // The worker runs the command itself until the background thread has started.
        let mut reply = String::new();
        while client.flow != Flow::Wait {
            reply = node.run(client, line);
        }
        assert_eq!(reply, "");
        meanwhile(node);
        shared.long_calls.stop();
        thread.join().expect("the thread does not panic");
    });
    let is_resume =
        |mail: &_| matches!(mail, (0, Mail::Resume(to)) if *to == client.session.address);
    assert!(node.mail().iter().any(is_resume));
    node.run(client, line)
}

#[test]
fn a_long_command_runs_in_the_background_while_its_client_waits() {
    let mut node = test_node(1);
    let mut client = filled(&mut node);
    let mut other = node.client();
    let reply = hand_over(&mut node, &mut client, "SUNIONSTORE to s", |node| {
        node.check(&mut other, &[("SADD elsewhere x", ":1"), ("SCARD s", ":30000")]);
    });
    assert_eq!((reply, client.flow), (":30000".into(), Flow::Continue));
    node.check(&mut client, &[("SCARD to", ":30000"), ("SCARD elsewhere", ":1")]);
}

#[test]
fn a_long_command_on_a_worker_delays_only_that_workers_clients() {
    let mut node = test_node(2);
    let (mut client, mut other) = (filled(&mut node), node.client_on(1));
    let worker = &mut node.workers[0];
    worker.begin_turn(START_MS);
    client.run_within_turn(worker, &[b"INCR", b"n"]);
    assert!(worker.executor.has_unpublished_records());
    client.run_within_turn(worker, &[b"SMEMBERS", b"s"]);
    assert_eq!((client.flow, worker.executor.has_unpublished_records()), (Flow::Retry, false));
    node.check(&mut other, &[("FLUSHALL", "+OK")]);
    let _wake = node.workers[0].end_turn();
    assert!(
        node.run(&mut client, "SMEMBERS s").contains("*30000 $"),
        "the reply shows the set before the flush"
    );
}

#[test]
fn a_long_command_accounts_for_concurrent_writes() {
    let mut node = test_node(1);
    let mut client = filled(&mut node);
    let mut other = node.client();
    let reply = hand_over(&mut node, &mut client, "SUNIONSTORE to s", |node| {
        node.check(&mut other, &[("SADD s x", ":1")]);
    });
    assert_eq!(reply, ":30001");
    node.check(&mut client, &[("SISMEMBER to x", ":1")]);
}

#[test]
fn a_blocked_client_is_served_when_a_large_list_arrives() {
    let mut node = test_node(1);
    let mut client = filled(&mut node);
    let mut waiting = node.client();
    assert_eq!((node.run(&mut waiting, "BLPOP new 0"), waiting.flow), (String::new(), Flow::Wait));
    node.check(&mut client, &[("RENAME l new", "+OK"), ("LLEN new", ":29999")]);
    node.check(&mut waiting, &[("BLPOP new 0", "*2 $3 new $7 value:0")]);
}

#[test]
fn a_long_command_in_a_transaction_runs_in_place() {
    let mut node = test_node(1);
    let mut client = filled(&mut node);
    node.check(
        &mut client,
        &[("MULTI", "+OK"), ("SUNIONSTORE to s", "+QUEUED"), ("EXEC", "*1 :30000")],
    );
}
