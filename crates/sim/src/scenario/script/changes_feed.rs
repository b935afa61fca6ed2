//! The changes feed on a witness, on a slow node, and when the source of a migration loses the end
//! of its log.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::ShardId;
use trefoil_clock::defect::{Defect, plant};
use trefoil_node::changes::is_responsible;
use trefoil_replica::feed::change_slots::Cursor;
use trefoil_replica::feed::changes::Query;
use trefoil_replica::feed::changes::feed::{self, Start};
use trefoil_replica::single_leader::slots::stored_holdings;
use trefoil_store::slot::slot_of;

use super::Script;
use crate::invariants::client_keys;
use crate::scenario::Topology;
use crate::scenario::consumer::{Consumer, ReachableLogs};
use crate::scenario::nemesis::strand_until;
use crate::world::{Host, SECOND, Thread};

/// Moves slots away from a leader whose followers miss its last writes, and then kills it. A
/// consumer that has not read those writes must still end with the cluster's data. Returns how
/// often it got GAP.
fn lose_the_log_of_a_source(is_over: impl Fn(&Script) -> bool) -> u64 {
    let mut script = Script::forwarding(Topology::Sharded, 1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    script.run(3_000);
    let mut consumer = Consumer::all(1, &script.cluster.plan).remove(0);
    assert_eq!(consumer.catch_up(&mut script.cluster), None);

    let source = script.cluster.leader_of(ShardId(1)).expect("the cluster has formed");
    let until = script.cluster.world.now + 30 * SECOND;
    strand_until(&mut script.cluster, source, until);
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
    slots_of(script, script.leader()?)
}

fn slots_of(script: &Script, host: Host) -> Option<(u32, u32)> {
    let node = script.cluster.world.machines[host].node()?;
    let held = stored_holdings(&node.replica.keyspace)?;
    Some((node.replica.sharding.table()?.owned.slot_count(), held.slots.slot_count()))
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

/// A follower of the target stops applying at an import that is then aborted, and the slots move
/// again after more writes. Consumers read from it, with or without a finished snapshot.
fn read_from_an_aborted_import(has_snapshot: bool, defect: Option<Defect>) -> Option<String> {
    let mut script = Script::forwarding(Topology::Sharded, 1);
    let set_all = |script: &mut Script, value: &str| {
        for key in client_keys().filter(|key| !key.contains("log")) {
            assert_eq!(script.call(0, &format!("SET {key} {value}")), "OK");
        }
    };
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    set_all(&mut script, "stale");
    script.run(3_000);
    let follower = 2;
    let mut consumer = Consumer::all(1, &script.cluster.plan).remove(0);
    consumer.start_snapshot(&script.cluster, follower);
    if has_snapshot {
        assert_eq!(consumer.catch_up(&mut script.cluster), None);
    }

    let source = script.cluster.leader_of(ShardId(1)).expect("the cluster has formed");
    // The move after this one has the key `list`.
    let owned = 12_288;
    assert_eq!(script.call(0, "CLUSTER REMOVE-SHARD 1"), "OK");
    script.wait(5_000, |it| target_slots(it).is_some_and(|(now, _)| now == owned));
    let until = script.cluster.world.now + 5 * SECOND;
    strand_until(&mut script.cluster, source, until);
    script.wait(5_000, |it| slots_of(it, follower).is_some_and(|(_, held)| held > owned));
    let (_, held) = slots_of(&script, follower).expect("it has imported slots");
    script.stall(follower, &[Thread::Applier], 10_000);
    script.kill(source);
    script.call(0, "CLUSTER REBALANCE CANCEL");
    script.wait(5_000, |it| it.cluster.leader_of(ShardId(1)).is_some());
    script.start(source);
    set_all(&mut script, "current");
    assert_eq!(script.call(0, "CLUSTER REMOVE-SHARD 1"), "OK");
    script.wait(8_000, |it| slots_of(it, follower).is_some_and(|(now, _)| now > owned));
    script.call(0, "CLUSTER REBALANCE CANCEL");
    script.run(100);

    assert_eq!(slots_of(&script, follower).map(|(_, held)| held), Some(held));
    plant(defect);
    for _ in 0..20 {
        consumer.read_from(&mut script.cluster, follower);
    }
    assert_eq!(script.cluster.checker.violation(), None);
    script.run(10_000);
    let missing = (0..5).map(|_| consumer.catch_up(&mut script.cluster)).last().flatten();
    script.cluster.checker.violation().map(|it| it.to_string()).or(missing)
}

#[test]
fn a_follower_with_an_aborted_import_sends_no_stale_keys() {
    for has_snapshot in [false, true] {
        assert_eq!(read_from_an_aborted_import(has_snapshot, None), None);
    }
}

#[test]
fn detects_a_snapshot_of_an_aborted_import() {
    let violation = read_from_an_aborted_import(false, Some(Defect::ReadWithoutHoldings));
    assert!(violation.as_ref().is_some_and(|it| it.starts_with("P22: mirror")), "{violation:?}");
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
        let (mut cursor, mut sizes) =
            (feed::start(&node.replica, logs, start).unwrap(), Vec::new());
        loop {
            let batch = feed::read(&node.replica, logs, &mut cursor, &Query::default()).unwrap();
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

#[test]
fn an_appender_that_was_cut_off_continues_where_its_substitute_stopped() {
    // With more nodes than copies, the cursor is in several logs, and the first appender returns.
    let mut script = Script::with_members(Topology::Leaderless, 4);
    for node in script.cluster.world.machines.iter().filter_map(|machine| machine.node()) {
        node.replica.settings.replication.max_retained_log.store(2_048, Relaxed);
    }
    assert!(script.call(0, "CHANGES SLOT CREATE s INTO out").starts_with("c1."));
    script.run(2_000);
    let appends = |host: &Host| {
        let node = script.cluster.world.machines[*host].node().expect("it runs");
        node.replica.change_slots().iter().any(|slot| is_responsible(node, slot))
    };
    let first = (0..4).find(appends).expect("one node appends");
    let other = (first + 1) % 4;
    script.isolate(first, 30_000);
    let healed_at = script.cluster.world.now + 30 * SECOND;
    script.run(3_000);
    for round in 0..7 {
        for at in 0..100 {
            assert_eq!(script.call(other, &format!("SET key{at} {round:01000}")), "OK");
        }
        script.run(2_500);
        (0..4).for_each(|host| drop(script.call(host, "BGSAVE")));
    }
    script.wait(20_000, |it| it.cluster.world.now > healed_at + 5 * SECOND);
    assert_eq!(script.call(other, "XTRIM out MAXLEN 0").get(..7), Some("Integer"));
    assert_eq!(script.call(other, "SET last 1"), "OK");
    script.run(3_000);
    assert_eq!(script.call(other, "XLEN out"), "Integer(1)", "{:#?}", script.logged);
}

#[test]
fn the_search_for_a_cursor_of_another_replica_pauses_when_it_is_out_of_time() {
    let mut script = Script::with_members(Topology::Regions, 2);
    let leaders = [0, 1].map(|it| script.cluster.leader_of(ShardId(it)).expect("it has formed"));
    let read = |script: &Script, host: Host, is_slow, cursor: &mut Option<Cursor>| {
        let world = &script.cluster.world;
        let replica = &world.machines[host].node().expect("it runs").replica;
        let logs = &mut ReachableLogs::of(world, host, is_slow);
        world.machines[host].clock.during(world.now, || {
            let start =
                || feed::start(replica, &mut ReachableLogs::of(world, host, false), Start::Now);
            let cursor = cursor.get_or_insert_with(|| start().expect("a healthy region"));
            feed::read(replica, logs, cursor, &Query::default()).map(drop)
        })
    };
    let mut cursor = None;
    assert_eq!(read(&script, leaders[0], false, &mut cursor), Ok(()));
    // These records lie between the last progress report that the cursor covers and the next.
    let write = |at| script.send(leaders[1], &format!("SET key{at} {}", "x".repeat(70_000)));
    let _connections: Vec<_> = (0..4).map(write).collect();
    script.run(2_000);

    let mut expected = cursor.clone();
    let attempt = |_: &usize| match read(&script, leaders[1], true, &mut cursor) {
        Err(error) if error.is_transient() => false,
        result => result.map(|()| true).expect("the log has the cursor's place"),
    };
    let pauses = (0..10).find(attempt);
    assert!(pauses.is_some_and(|it| it > 0), "the search has ended after {pauses:?} pauses");
    assert_eq!(read(&script, leaders[1], false, &mut expected), Ok(()));
    assert_eq!(read(&script, leaders[1], false, &mut cursor), Ok(()));
    assert_eq!(cursor, expected);
}
