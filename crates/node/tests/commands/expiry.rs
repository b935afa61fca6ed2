//! Active expiry.

use trefoil_node::testing::{START_MS, TestNode};

use crate::test_node;

const KEYS: usize = 100_000;

/// Runs the background work of one tick, budgeted by its amount.
pub(crate) fn tick(node: &mut TestNode) {
    for worker in &mut node.workers {
        worker.executor.make_deterministic();
        worker.on_tick();
        while worker.executor.has_background_work() {
            worker.begin_turn(node.now_ms);
            worker.executor.do_background_work();
            let _wake = worker.end_turn();
        }
    }
}

#[test]
fn expired_keys_are_deleted_without_being_read() {
    let mut node = test_node(2);
    let mut client = node.client();
    for index in 0..KEYS {
        let key = format!("key:{index}");
        node.run_words(&mut client, &[b"set", key.as_bytes(), b"value", b"px", b"1000"]);
    }
    node.run_words(&mut client, &[b"set", b"lasting", b"value", b"ex", b"1000"]);
    assert_eq!(node.node.replica.keyspace.sum(|tally| tally.keys(0)), KEYS as i64 + 1);
    node.run_words(&mut client, &[b"del", b"lasting"]);
    node.pass_ms(2_000);
    (0..10).for_each(|_| tick(&mut node));
    assert_eq!(node.node.replica.keyspace.len(0), 0);
}

#[test]
fn unexpired_keys_add_little_work_to_a_tick() {
    let mut node = test_node(1);
    let mut client = node.client();
    for index in 0..10_000 {
        let key = format!("key:{index}");
        node.run_words(&mut client, &[b"set", key.as_bytes(), b"value", b"ex", b"1000"]);
    }
    let worker = &mut node.workers[0];
    worker.executor.make_deterministic();
    worker.on_tick();
    worker.begin_turn(START_MS);
    worker.executor.do_background_work();
    assert!(!worker.executor.has_background_work(), "one slice finds that no key has expired");
    assert!(worker.executor.examined_for_expiry() < 1_000);
    let _wake = worker.end_turn();
}

#[test]
fn expiry_keeps_up_wherever_the_short_lived_keys_are() {
    // The names of long-lived keys, then the database, names, rate and size of short-lived ones.
    for (lasting, db, short, per_tick, len) in [
        ("plain", 0, "short", 8_000, 10),
        ("plain", 0, "{tag}", 8_000, 10),
        ("{tag}", 5, "short", 8_000, 10),
        ("plain", 0, "large", 20, 20_000),
    ] {
        let mut node = test_node(2);
        let mut client = node.client();
        for index in 0..30_000 {
            node.run(&mut client, &format!("SET {lasting}{index} v EX 1000"));
        }
        node.run(&mut client, &format!("SELECT {db}"));
        let value = "v".repeat(len);
        for round in 0..25 {
            for index in 0..per_tick {
                node.run(&mut client, &format!("SET {short}{round}:{index} {value} PX 50"));
            }
            node.pass_ms(100);
            tick(&mut node);
        }
        let backlog = 25 * per_tick - node.node.replica.keyspace.sum(|tally| &tally.expired);
        assert!(backlog < 5 * per_tick, "{backlog} keys {short} beside {lasting}");
    }
}
