//! Eviction and `maxmemory`.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_config::POLICIES;
use trefoil_node::testing::{TestClient, TestNode};
use trefoil_node::worker::Flow;
use trefoil_replica::exclusive::{GateHandle, Seat};
use trefoil_replica::storage::wal::LogHealth;

use crate::expiry::tick;
use crate::test_node;

const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

fn configure(node: &TestNode, pairs: &[(&str, &str)]) {
    let pairs: Vec<_> =
        pairs.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    node.node.replica.set_config(&pairs).expect("good values");
}

/// Sets `maxmemory` to the current usage.
fn fill_up(node: &TestNode, policy: &str) {
    let limit = node.node.replica.keyspace.memory().to_string();
    configure(node, &[("maxmemory", &limit), ("maxmemory-policy", policy)]);
}

fn evicted(node: &TestNode) -> i64 {
    node.node.replica.keyspace.sum(|tally| &tally.evicted)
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
fn without_eviction_writes_are_refused_and_other_commands_run() {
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
    node.node.replica.log.set_health(LogHealth::Refusing);
    node.check(&mut client, &[("GET k1", "$10 0123456789"), ("GET k2", "$10 0123456789")]);
    assert_eq!(evicted(&node), 0);
    node.node.replica.log.set_health(LogHealth::Writing);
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
    // Fill the pool of eviction candidates, and then make them all persistent.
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
    let used = node.node.replica.keyspace.memory();
    let limit = node.node.replica.settings.maxmemory.load(Relaxed);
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

#[test]
fn hot_keys_survive_beside_idle_keys_with_one_tag_or_in_another_database() {
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        for (db, idle) in [(0, "{tag}"), (1, "plain")] {
            let mut node = test_node(1);
            let (mut reader, mut writer) = (node.client(), node.client());
            configure(&node, &[("maxmemory-policy", policy), ("lfu-log-factor", "0")]);
            node.run(&mut writer, &format!("SELECT {db}"));
            write(&mut node, &mut reader, (0..1_000).map(|i| format!("hot{i}")));
            write(&mut node, &mut writer, (0..10_000).map(|i| format!("{idle}{i}")));
            fill_up(&node, policy);
            for round in 0..20 {
                node.pass_ms(2_000);
                (0..1_000).for_each(|i| _ = node.run(&mut reader, &format!("GET hot{i}")));
                write(&mut node, &mut writer, (0..1_000).map(|i| format!("{idle}{round}:{i}")));
            }
            assert_eq!(count(&mut node, &mut reader, "hot", 1_000), 1_000, "{policy}, {idle}");
            assert!(evicted(&node) > 15_000);
        }
    }
}

#[test]
fn large_values_cannot_outrun_the_eviction_of_small_ones() {
    let mut node = test_node(1);
    let mut client = node.client();
    write(&mut node, &mut client, (0..50_000).map(|i| format!("small{i}")));
    fill_up(&node, "allkeys-lru");
    let (limit, value, mut written) = (node.node.replica.keyspace.memory(), vec![b'v'; 100_000], 0);
    node.pass_ms(5_000);
    for _ in 0..300 {
        let before = evicted(&node);
        let reply = node.run_words(&mut client, &[b"SET", written.to_string().as_bytes(), &value]);
        assert!(reply == b"+OK\r\n" || client.flow == Flow::Retry);
        written += usize::from(client.flow != Flow::Retry);
        assert!(
            node.node.replica.keyspace.memory() < limit + 400_000 && evicted(&node) - before < 250
        );
    }
    assert!(written > 20, "{written}");
}

#[test]
fn a_lowered_limit_is_reached_in_the_background_and_delays_no_write() {
    let mut node = test_node(2);
    let mut client = node.client();
    write(&mut node, &mut client, (0..30_000).map(|i| format!("k{i}")));
    tick(&mut node);
    for (limit, writes) in [(600_000, 10), (300_000, 0)] {
        configure(&node, &[("maxmemory", &limit.to_string()), ("maxmemory-policy", "allkeys-lru")]);
        write(&mut node, &mut client, (0..writes).map(|i| format!("new{i}")));
        assert!(node.node.eviction_backlog() > 200_000);
        tick(&mut node);
        assert!((limit - 100..=limit).contains(&node.node.replica.keyspace.memory()));
    }
}

#[test]
fn memory_pressure_evicts_only_where_maxmemory_is_set() {
    let mut node = test_node(1);
    let mut client = node.client();
    write(&mut node, &mut client, (0..1_000).map(|i| format!("k{i}")));
    configure(&node, &[("maxmemory-policy", "allkeys-lru")]);
    node.node.replica.settings.limits.data_cap.store(10_000, Relaxed);
    tick(&mut node);
    assert!(node.run(&mut client, "SET a 1").starts_with(OOM) && evicted(&node) == 0);
    configure(&node, &[("maxmemory", "1gb")]);
    tick(&mut node);
    assert!(node.node.replica.keyspace.memory() <= 10_000);
    node.check(&mut client, &[("SET a 1", "+OK")]);
}

#[test]
fn background_eviction_spares_loaded_data_and_waits_while_writes_are_refused() {
    let mut node = test_node(1);
    let mut client = node.client();
    write(&mut node, &mut client, (0..1_000).map(|i| format!("k{i}")));
    // Before its first tick, a worker sees this like a start with too low a limit.
    configure(&node, &[("maxmemory", "20000"), ("maxmemory-policy", "allkeys-lru")]);
    (0..3).for_each(|_| tick(&mut node));
    configure(&node, &[("maxmemory", "10000")]);
    node.node.replica.replication.set_admission(true, false);
    (0..3).for_each(|_| tick(&mut node));
    assert_eq!(evicted(&node), 0);
    node.node.replica.replication.set_admission(false, false);
    tick(&mut node);
    assert_eq!(node.node.eviction_backlog(), 0);
}

#[test]
fn defragmentation_and_snapshots_each_keep_the_gate_shared() {
    let node = test_node(1);
    let (gate, mut defrag) =
        (&node.node.replica.exclusive, node.node.replica.gate_handle(Seat::Defrag));
    defrag.begin(gate);
    let _snapshot = gate.visit(|| ());
    assert!(!GateHandle::new(0).try_exclusive(gate));
}
