//! P14 and P15: each step that makes a read quorum overlap a write quorum, and sloppy quorums.

use std::sync::Arc;

use trefoil_clock::defect::Defect;
use trefoil_node::node::Node;

use super::{ALONE, QUORUM, Script, assert_detected, plan};
use crate::invariants::{Act, stores};
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::nemesis::partition_until;
use crate::scenario::variants::Merges;
use crate::world::{Host, MS, SECOND, Thread};

const KEY: &str = "m:{register}";
const TO_THE_READER: [(Host, Host); 2] = [(0, 2), (1, 2)];

fn leaderless(nodes: usize, copies: Option<usize>, is_sloppy: bool) -> Script {
    let merges = Merges { copies, is_sloppy, is_static: true, ..Merges::default() };
    Script::of(plan(Topology::Leaderless, nodes, merges), Rng::new(1))
}

fn three_nodes() -> Script {
    leaderless(3, None, false)
}

/// The running nodes that serve a key.
fn replicas_of(script: &Script, key: &str) -> Vec<Host> {
    let serves = |host: &Host| {
        script.cluster.world.machines[*host].node().is_some_and(|node| stores(node, key))
    };
    script.cluster.world.hosts().filter(serves).collect()
}

/// Node 2 gets a read and a write while it lacks a write from a clock that is ahead.
fn use_a_lagging_replica(script: &mut Script) {
    script.cluster.world.machines[0].clock.offset_ms += 400;
    script.block(&TO_THE_READER, 300);
    script.perform(0, QUORUM, KEY, Act::Set);
    for pending in [Act::Get, Act::Set].map(|act| script.begin(2, QUORUM, KEY, act)) {
        assert!(script.finish(pending, 3_000));
    }
}

#[test]
fn detects_a_read_without_a_barrier() {
    assert_detected(Defect::ReadSkipsBarrier, "P14", three_nodes, use_a_lagging_replica);
}

#[test]
fn detects_a_write_without_a_barrier() {
    assert_detected(Defect::WriteSkipsBarrier, "P14", three_nodes, use_a_lagging_replica);
}

#[test]
fn detects_a_barrier_that_is_answered_before_its_records() {
    assert_detected(Defect::BarrierAnsweredEarly, "P14", three_nodes, |script| {
        script.kill(2);
        // A sender reads less than this at once, and then pauses for its bandwidth limit.
        for _ in 0..8 {
            assert_eq!(script.call(0, &format!("SET m:padding {}", "-".repeat(100_000))), "OK");
        }
        script.perform(0, QUORUM, KEY, Act::Set);
        for host in [0, 1] {
            assert_eq!(script.call(host, "CONFIG SET region-bandwidth 200kb"), "OK");
        }
        script.start(2);
        script.wait(2_000, |it| it.cluster.world.machines[2].is_serving());
        script.attempt(2, QUORUM, KEY, Act::Get, 5_000);
    });
}

/// Node 1 does not store a write of node 0. Then both die, and node 2 reads with node 1.
fn read_without_the_writer(script: &mut Script) {
    script.attempt(0, "R 1 W 2", KEY, Act::Set, 500);
    script.kill(0);
    script.kill(1);
    script.start(1);
    script.start(2);
    script.run(2_000);
    script.perform(2, QUORUM, KEY, Act::Get);
    script.start(0);
}

#[test]
fn detects_an_acknowledgement_before_the_merge() {
    assert_detected(Defect::AckBeforeMerge, "P14", three_nodes, |script| {
        script.kill(2);
        script.run(1_000);
        assert_eq!(script.call(1, "CLIENT PAUSE 5000 WRITE"), "OK");
        read_without_the_writer(script);
    });
}

#[test]
fn detects_an_acknowledgement_before_the_log_has_the_record() {
    assert_detected(Defect::AckBeforeLog, "P14", three_nodes, |script| {
        script.kill(2);
        script.run(1_000);
        let until = script.cluster.world.now + 5 * SECOND;
        script.cluster.world.machines[1].stall(&Thread::WRITERS, until);
        read_without_the_writer(script);
    });
}

/// Node 2 asks for read leases, and then receives nothing for longer than they last.
fn cut_off_a_leaseholder(script: &mut Script) {
    (0..3).for_each(|_| script.perform(2, QUORUM, KEY, Act::Get));
    script.block(&TO_THE_READER, 300);
}

#[test]
fn detects_a_lease_that_was_not_granted() {
    assert_detected(Defect::LeaseNotGranted, "P14", three_nodes, |script| {
        // A node that is writing grants no lease.
        script.perform(0, QUORUM, KEY, Act::Set);
        cut_off_a_leaseholder(script);
        script.perform(0, QUORUM, KEY, Act::Set);
        script.perform(2, QUORUM, KEY, Act::Get);
    });
}

#[test]
fn detects_a_read_that_overtakes_a_leaseholder() {
    assert_detected(Defect::LeaseIgnoresMerged, "P14", three_nodes, |script| {
        cut_off_a_leaseholder(script);
        let write = script.begin(0, QUORUM, KEY, Act::Set);
        script.run(30);
        script.perform(1, QUORUM, KEY, Act::Get);
        script.perform(2, QUORUM, KEY, Act::Get);
        assert!(script.finish(write, 3_000));
    });
}

#[test]
fn detects_quorums_that_do_not_grow_while_a_shard_moves() {
    let form = || {
        let merges = Merges { copies: Some(3), ..Merges::default() };
        Script::of(plan(Topology::Leaderless, 3, merges), Rng::new(1))
    };
    assert_detected(Defect::SurplusIgnored, "P14", form, |script| {
        let keys: Vec<_> = (0..100).map(|number| format!("m:{{{number}}}")).collect();
        let moving = |script: &Script| {
            let nodes = script.cluster.world.machines.iter().filter_map(|it| it.node());
            let is_moving = |key: &&String| {
                let knows = |node: &&Arc<Node>| {
                    let keyspace = &node.replica.keyspace;
                    let shard = keyspace.shard_of(keyspace.key(key.as_bytes()).stripe());
                    stores(node, key) && node.replica.merging.quorum_marks().surplus(shard) > 0
                };
                nodes.clone().filter(knows).count() == 4
            };
            keys.iter().find(is_moving)
        };
        script.cluster.unpark(3, script.cluster.shard_of[3]);
        script.wait(20_000, |it| moving(it).is_some());
        let key = moving(script).expect("the wait has ended");
        let until = script.cluster.world.now + 900 * MS;
        partition_until(&mut script.cluster, &[0, 1], until, "partitions");
        script.attempt(0, QUORUM, key, Act::Set, 300);
        script.attempt(3, QUORUM, key, Act::Get, 300);
    });
}

#[test]
fn detects_stand_ins_that_count_in_strict_quorums() {
    assert_detected(
        Defect::HintsCount,
        "P14",
        || leaderless(5, Some(3), false),
        |script| {
            let [writer, away @ ..]: [Host; 3] =
                replicas_of(script, KEY).try_into().expect("n is 3");
            away.into_iter().for_each(|host| script.kill(host));
            script.run(2_000);
            script.attempt(writer, QUORUM, KEY, Act::Set, 1_000);
            let others: Vec<Host> = (0..5).filter(|host| !away.contains(host)).collect();
            others.iter().for_each(|host| script.kill(*host));
            away.into_iter().for_each(|host| script.start(host));
            script.run(2_000);
            script.perform(away[0], QUORUM, KEY, Act::Get);
            others.iter().for_each(|host| script.start(*host));
        },
    );
}

#[test]
fn sloppy_quorums_take_writes_with_one_replica_and_hints_deliver_them() {
    let script = &mut leaderless(5, Some(3), true);
    let [writer, away @ ..]: [Host; 3] = replicas_of(script, KEY).try_into().expect("n is 3");
    let deleted = "m:{register}deleted";
    script.perform(writer, QUORUM, deleted, Act::Append);
    script.run(1_000);
    away.into_iter().for_each(|host| script.kill(host));
    script.run(2_000);
    script.perform(writer, QUORUM, KEY, Act::Count);
    script.perform(writer, QUORUM, deleted, Act::Delete);
    script.kill(writer);
    away.into_iter().for_each(|host| script.start(host));
    script.run(5_000);
    for host in away {
        script.perform(host, ALONE, KEY, Act::Count);
        assert_eq!(script.call(host, &format!("EXISTS {deleted}")), "Integer(0)");
    }
    assert_eq!(script.call(away[0], &format!("GET {KEY}")), "3");
    script.start(writer);
    script.check_merges();
}

#[test]
fn a_static_list_replaces_a_member_that_lost_its_disk() {
    for (nodes, copies) in [(3, None), (4, Some(2)), (5, Some(3))] {
        let script = &mut leaderless(nodes, copies, false);
        let write = |script: &mut Script, round: usize| {
            for host in script.cluster.active_hosts().collect::<Vec<_>>() {
                let key = format!("m:{{{}}}", (host + round) % 8);
                script.attempt(host, QUORUM, &key, Act::Count, 100);
            }
        };
        (0..8).for_each(|round| write(script, round));
        script.cluster.replace_disk(0, trefoil_log::FaultDisk::new());
        // The operator retires the member, and then adds its machine under a new name.
        for round in 0.. {
            let cluster = &mut script.cluster;
            let is_back = !cluster.parked.contains(&0);
            if is_back && !cluster.is_changing_static_list() {
                break;
            }
            assert!(round < 500, "the change does not finish: {:#?}", script.logged);
            cluster.tend_static_list(!is_back);
            script.run(100);
            for host in script.cluster.active_hosts().collect::<Vec<_>>() {
                if !script.cluster.is_running(host) {
                    script.start(host);
                }
            }
            script.run(50);
            write(script, round);
        }
        script.check_merges();
    }
}
