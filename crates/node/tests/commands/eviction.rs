//! Eviction and `maxmemory`.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::POLICIES;
use trefoil_node::testing::{TestClient, TestNode};
use trefoil_replica::wal::LogHealth;

use crate::test_node;

const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

fn configure(node: &TestNode, pairs: &[(&str, &str)]) {
    let pairs: Vec<_> =
        pairs.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    node.node.set_config(&pairs).expect("good values");
}

/// Limits memory to what is used now.
fn fill_up(node: &TestNode, policy: &str) {
    let limit = node.node.keyspace.memory().to_string();
    configure(node, &[("maxmemory", &limit), ("maxmemory-policy", policy)]);
}

fn evicted(node: &TestNode) -> i64 {
    node.node.keyspace.sum(|tally| &tally.evicted)
}

fn write(node: &mut TestNode, client: &mut TestClient, names: impl Iterator<Item = String>) {
    for name in names {
        assert_eq!(node.run(client, &format!("SET {name} 0123456789")), "+OK", "{name}");
    }
}

fn count(node: &mut TestNode, client: &mut TestClient, prefix: &str, keys: usize) -> usize {
    (0..keys).filter(|i| node.run(client, &format!("EXISTS {prefix}{i}")) == ":1").count()
}

#[test]
fn without_eviction_writes_are_refused_and_the_rest_goes_on() {
    let mut node = test_node(1);
    let mut client = node.client();
    write(&mut node, &mut client, (0..100).map(|i| format!("k{i}")));
    fill_up(&node, "noeviction");
    node.check(&mut client, &[("SET more 1", "+OK"), ("SET evenmore 1", OOM), ("INCR n", OOM)]);
    node.check(&mut client, &[("GET k1", "$10 0123456789"), ("DEL k1 k2", ":2")]);
    node.check(&mut client, &[("SET evenmore 1", "+OK")]);
    assert_eq!(evicted(&node), 0);
}

#[test]
fn volatile_policies_never_touch_keys_without_a_deadline() {
    for policy in POLICIES.iter().filter(|policy| policy.starts_with("volatile")) {
        let mut node = test_node(1);
        let mut client = node.client();
        write(&mut node, &mut client, (0..100).map(|i| format!("stays{i}")));
        for i in 0..100 {
            node.run(&mut client, &format!("SET goes{i} 0123456789 EX {}", 1000 + i));
        }
        fill_up(&node, policy);
        let mut refused = 0;
        for i in 0..300 {
            let reply = node.run(&mut client, &format!("SET new{i} 0123456789"));
            refused += usize::from(reply == OOM);
        }
        assert_eq!(count(&mut node, &mut client, "stays", 100), 100, "{policy}");
        assert_eq!(count(&mut node, &mut client, "goes", 100), 0, "{policy}");
        assert_eq!(evicted(&node), 100, "{policy}");
        assert!(refused > 100, "{policy}: {refused} refused once all that may go was gone");
    }
}

#[test]
fn nothing_is_evicted_while_the_log_takes_no_writes() {
    let mut node = test_node(1);
    let mut client = node.client();
    write(&mut node, &mut client, (0..100).map(|i| format!("k{i}")));
    fill_up(&node, "allkeys-lru");
    configure(&node, &[("maxmemory", "1")]);
    node.node.log.set_health(LogHealth::Refusing);
    node.check(&mut client, &[("GET k1", "$10 0123456789"), ("GET k2", "$10 0123456789")]);
    assert_eq!(evicted(&node), 0);
    node.node.log.set_health(LogHealth::Writing);
    node.run(&mut client, "GET k1");
    assert!(evicted(&node) > 0);
}

#[test]
fn a_key_that_lost_its_deadline_is_not_evicted_as_volatile() {
    let mut node = test_node(1);
    let mut client = node.client();
    for i in 0..20 {
        node.run(&mut client, &format!("SET k{i} 0123456789 EX 1000"));
    }
    fill_up(&node, "volatile-lru");
    // Fills the pool of candidates, then they all become persistent.
    node.run(&mut client, "SET a 0123456789");
    node.run(&mut client, "SET b 0123456789");
    let before = evicted(&node);
    for i in 0..20 {
        node.run(&mut client, &format!("PERSIST k{i}"));
    }
    for i in 0..20 {
        node.run(&mut client, &format!("SET c{i} 0123456789"));
    }
    let left = count(&mut node, &mut client, "k", 20);
    assert!(evicted(&node) - before <= 20 && left as i64 == 20 - evicted(&node));
    assert_eq!(node.run(&mut client, "SET d 0123456789"), OOM);
}

#[test]
fn lru_prefers_keys_that_were_not_used_for_long() {
    let mut node = test_node(1);
    let mut client = node.client();
    write(&mut node, &mut client, (0..200).map(|i| format!("idle{i}")));
    node.pass_ms(60_000);
    write(&mut node, &mut client, (0..200).map(|i| format!("fresh{i}")));
    node.pass_ms(60_000);
    fill_up(&node, "allkeys-lru");
    write(&mut node, &mut client, (0..100).map(|i| format!("new{i}")));
    let (idle, fresh) =
        (count(&mut node, &mut client, "idle", 200), count(&mut node, &mut client, "fresh", 200));
    assert!(200 - idle > 3 * (200 - fresh), "of 200 each, {idle} idle and {fresh} fresh stay");
    let used = node.node.keyspace.memory();
    let limit = node.node.settings.maxmemory.load(Relaxed);
    assert!(used <= limit + 128, "{used} used of {limit}");
}

#[test]
fn lfu_prefers_keys_that_were_not_used_often() {
    let mut node = test_node(1);
    let mut client = node.client();
    configure(&node, &[("maxmemory-policy", "allkeys-lfu"), ("lfu-log-factor", "0")]);
    for prefix in ["rare", "often"] {
        write(&mut node, &mut client, (0..200).map(|i| format!("{prefix}{i}")));
    }
    for _ in 0..5 {
        count(&mut node, &mut client, "often", 200);
        for i in 0..200 {
            node.run(&mut client, &format!("GET often{i}"));
        }
    }
    fill_up(&node, "allkeys-lfu");
    write(&mut node, &mut client, (0..50).map(|i| format!("new{i}")));
    configure(&node, &[("maxmemory", "0")]);
    let (rare, often) =
        (count(&mut node, &mut client, "rare", 200), count(&mut node, &mut client, "often", 200));
    assert!(200 - rare > 3 * (200 - often), "of 200 each, {rare} rare and {often} often stay");
}

#[test]
fn random_and_nearest_deadline_make_room() {
    for policy in ["allkeys-random", "volatile-ttl"] {
        let mut node = test_node(1);
        let mut client = node.client();
        for i in 0..100 {
            node.run(&mut client, &format!("SET soon{i} 0123456789 EX 10"));
            node.run(&mut client, &format!("SET late{i} 0123456789 EX 100000"));
        }
        fill_up(&node, policy);
        write(&mut node, &mut client, (0..50).map(|i| format!("new{i}")));
        assert!(evicted(&node) >= 30, "{policy}");
        let (soon, late) = (
            count(&mut node, &mut client, "soon", 100),
            count(&mut node, &mut client, "late", 100),
        );
        if policy == "volatile-ttl" {
            assert!(100 - soon > 3 * (100 - late), "{soon} soon and {late} late stay");
        }
    }
}
