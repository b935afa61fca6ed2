//! The changes feed on a witness, on a slow node, and when the source of a migration loses the end of its log.

use trefoil_clock::ShardId;
use trefoil_replica::changes::Query;
use trefoil_replica::changes::feed::{self, Start};
use trefoil_store::slot::slot_of;

use super::Script;
use crate::invariants::client_keys;
use crate::scenario::Topology;
use crate::scenario::consumer::{Consumer, ReachableLogs};
use crate::world::SECOND;

/// Moves slots away from a leader whose followers miss its last writes, and then kills it. A consumer that has not read
/// those writes must still end with the cluster's data. Returns how often it got GAP.
fn lose_the_log_of_a_source(is_over: impl Fn(&Script) -> bool) -> u64 {
    let mut script = Script::forwarding(Topology::Sharded, 1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    script.run(3_000);
    let mut consumer = Consumer::all(1, &script.cluster.plan).remove(0);
    assert_eq!(consumer.catch_up(&mut script.cluster), None);

    let source = script.cluster.leader_of(ShardId(1)).expect("the cluster has formed");
    let world = &script.cluster.world;
    for follower in 3..6 {
        let route = &mut world.network.lock().routes[source][follower];
        route.streams_blocked_until = world.now + 20 * SECOND;
    }
    let is_moved = |key: &String| !key.contains("log") && slot_of(key.as_bytes()) >= 8_192;
    let write = |key| script.send(source, &format!("SET {key} unread"));
    let _connections: Vec<_> = client_keys().filter(is_moved).map(write).collect();
    script.run(20);
    assert_eq!(script.call(0, "CLUSTER REMOVE-SHARD 1"), "OK");
    script.wait(5_000, is_over);
    script.cluster.world.power_off(source);
    script.kill(source);
    script.call(0, "CLUSTER REBALANCE CANCEL");
    script.run(5_000);

    let missing = (0..5).map(|_| consumer.catch_up(&mut script.cluster)).last().flatten();
    assert_eq!((script.cluster.checker.violation(), missing), (None, None));
    script.cluster.world.coverage.count("feed: restarts after GAP")
}

/// The number of slots that the target owns, and that its log says it holds.
fn target_slots(script: &Script) -> Option<(u32, u32)> {
    let node = script.cluster.world.machines[script.leader()?].node()?;
    let held = trefoil_replica::slots::stored_holdings(&node.keyspace)?;
    Some((node.sharding.table()?.owned.slot_count(), held.slots.slot_count()))
}

#[test]
fn writes_that_only_the_target_of_a_migration_still_has_are_a_gap() {
    let has_moved = |it: &Script| target_slots(it).is_some_and(|(owned, _)| owned >= 14_336);
    assert_eq!(lose_the_log_of_a_source(has_moved), 1);
}

#[test]
fn a_migration_that_a_failover_aborts_is_no_gap() {
    let is_sealed = |it: &Script| target_slots(it).is_some_and(|(owned, held)| held > owned);
    assert_eq!(lose_the_log_of_a_source(is_sealed), 0);
}

#[test]
fn a_witness_does_not_reject_a_cursor_as_foreign() {
    let mut script = Script::with_witness(1, Some(2));
    assert_eq!(script.call(0, "SET string value"), "OK");
    let mut consumer = Consumer::all(1, &script.cluster.plan).remove(0);
    assert_eq!(consumer.catch_up(&mut script.cluster), None);
    // The witness has a cluster id of its own.
    let error = consumer.read_from(&mut script.cluster, 2);
    assert_eq!(script.cluster.checker.violation(), None);
    assert!(error.is_some_and(|error| error.is_transient()), "{error:?}");
}

#[test]
fn a_node_that_is_out_of_time_sends_every_change_in_short_batches() {
    let mut script = Script::new(1);
    for key in ["a", "b", "c"] {
        assert_eq!(script.call(0, &format!("SET {key} value")), "OK");
    }
    let world = &script.cluster.world;
    let node = world.machines[0].node().expect("it runs");
    let batch_sizes = |start, is_slow| {
        let logs = &mut ReachableLogs::of(world, 0, is_slow);
        let (mut cursor, mut sizes) = (feed::start(node, logs, start).unwrap(), Vec::new());
        loop {
            let batch = feed::read(node, logs, &mut cursor, &Query::default()).unwrap();
            sizes.extend((batch.count > 0).then_some(batch.count));
            if !batch.has_more {
                return sizes;
            }
        }
    };
    world.machines[0].clock.during(world.now, || {
        for start in [Start::Beginning, Start::Snapshot] {
            assert_eq!(batch_sizes(start, false), [3]);
            assert_eq!(batch_sizes(start, true), [1, 1, 1]);
        }
    });
}
