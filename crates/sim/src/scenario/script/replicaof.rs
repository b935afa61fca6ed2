//! A REPLICAOF group in which the operator promotes a follower.

use trefoil_clock::defect::{Defect, plant};
use trefoil_clock::{Hlc, Lsn};
use trefoil_log::{Disk as _, list_diverged};
use trefoil_replica::feed::changes::FeedError;
use trefoil_replica::feed::changes::feed::{self, Start};

use super::Script;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::cluster::NOWHERE;
use crate::scenario::consumer::{Consumer, ReachableLogs};
use crate::scenario::nemesis::Rollback;
use crate::scenario::plan::Plan;
use crate::world::{CLIENT_PORT, MS, ip_of};

/// Two nodes, of which n0 leads.
fn pair() -> Script {
    let mut rng = Rng::new(1);
    let drawn = Plan::draw(Topology::Manual, &mut rng);
    let plan = Plan { nodes: 2, shard_size: 2, far_from: 2, restart_after: MS, ..drawn };
    Script::of(plan, rng)
}

/// Two nodes that both lead. n1 has the newer epoch, and a write that n0 lacks.
fn diverged() -> Script {
    let mut script = pair();
    script.cluster.checker.promises.keeps_commits = false;
    for host in 0..2 {
        assert_eq!(script.call(host, "KEYSPACE ALTER default acks async"), "OK");
    }
    assert_eq!(script.call(0, "SET string kept"), "OK");
    script.run(100);
    assert_eq!(script.call(1, "REPLICAOF NO ONE"), "OK");
    assert_eq!(script.call(1, "SET string abandoned"), "OK");
    script
}

fn follow_old_leader() -> String {
    format!("REPLICAOF {} {CLIENT_PORT}", ip_of(0))
}

fn has_converged(script: &Script) -> bool {
    script.cluster.complaint().is_none() && script.cluster.laggard().is_none()
}

#[test]
fn detects_a_restored_leader_whose_records_are_taken_for_its_earlier_ones() {
    for (is_clean, winner) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let rollback = Rollback { host: 0, is_clean, writes: [5, 5], restarts_after: None, winner };
        let [sound, defective] = [None, Some(Defect::StampsNotCompared)].map(|defect| {
            let mut script = pair();
            plant(defect);
            rollback.run(&mut script.cluster);
            plant(None);
            script.cluster.checker.violation().map(str::to_owned)
        });
        assert_eq!(sound, None);
        assert!(defective.is_some_and(|it| it.contains("healthy nodes have")), "{rollback:?}");
    }
}

#[test]
fn a_restored_leader_is_recognized_while_its_timestamps_are_ahead_of_its_clock() {
    for is_clean in [true, false] {
        let mut script = pair();
        assert_eq!(script.call(0, "SET string first"), "OK");
        let leader = script.cluster.world.machines[0].node().expect("it runs");
        let sequencer = leader.replica.keyspace.sequencer();
        sequencer.resume(Lsn::ZERO, Hlc::from_millis(sequencer.last().hlc.millis() + 3_600_000));
        let rollback =
            Rollback { host: 0, is_clean, writes: [5, 5], restarts_after: None, winner: 1 };
        assert_eq!(script.call(0, "SET string ahead"), "OK");
        rollback.run(&mut script.cluster);
        assert_eq!(script.cluster.checker.violation(), None);
    }
}

#[test]
fn a_cursor_and_a_token_of_an_abandoned_epoch_get_lostbranch() {
    let mut script = diverged();
    let mut consumer = Consumer::all(1, &script.cluster.plan).remove(0);
    assert_eq!(consumer.read_from(&mut script.cluster, 1), None);
    let token = script.call(1, "SESSION TOKEN");
    assert_eq!(script.call(1, &follow_old_leader()), "OK");
    script.wait(15_000, has_converged);

    assert_eq!(consumer.catch_up(&mut script.cluster), None);
    assert_eq!(script.cluster.world.coverage.count("feed: restarts after LOSTBRANCH"), 1);
    let reply = script.call(0, &format!("SESSION RESUME {token}"));
    assert!(reply.starts_with("LOSTBRANCH"), "{reply}");
}

#[test]
fn a_leader_that_cannot_commit_does_not_call_an_acknowledged_cursor_lost() {
    let mut script = diverged();
    assert_eq!(script.call(1, "SET string again"), "OK");
    let world = &script.cluster.world;
    let cursor = world.machines[1].clock.during(world.now, || {
        let replica = &world.machines[1].node().expect("it runs").replica;
        feed::start(replica, &mut ReachableLogs::of(world, 1, false), Start::Now)
    });
    let cursor = cursor.expect("a healthy leader");
    script.call(0, "KEYSPACE ALTER default acks semi-sync:1 on-lost-acks block");
    assert_eq!(script.call(0, &format!("REPLICAOF {NOWHERE} {CLIENT_PORT}")), "OK");
    assert_eq!(script.call(0, "REPLICAOF NO ONE"), "OK");
    let check = |script: &Script| {
        let replica = &script.cluster.world.machines[0].node().expect("it runs").replica;
        feed::check_history(replica, &cursor).expect_err("the cursor is from another branch")
    };
    script.run(100);
    assert!(check(&script).is_transient(), "{}", check(&script));
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    script.run(100);
    assert!(matches!(check(&script), FeedError::LostBranch(_)), "{}", check(&script));
}

#[test]
fn a_truncation_survives_a_crash_after_each_disk_operation() {
    for operations in 1.. {
        let mut script = diverged();
        let _connection = script.send(1, &follow_old_leader());
        script.wait_for_log(15_000, 1, "archiving and truncating");
        let machine = &mut script.cluster.world.machines[1];
        let last = machine.disk.changes_done() + operations;
        machine.plan_disk(|faults| faults.power_off_after = Some(last));
        script.wait(15_000, |it| !it.cluster.is_running(1) || has_converged(it));
        if script.cluster.is_running(1) {
            return assert!(operations > 5, "the truncation took only {operations} operations");
        }
        script.start(1);
        script.wait(15_000, has_converged);
        assert_eq!(script.call(1, "GET string"), "kept");
        let disk = &script.cluster.world.machines[1].disk;
        let archives = list_diverged(disk).expect("a healthy disk");
        let mut contents = archives.iter().filter_map(|archive| disk.contents(&archive.name));
        let is_archived = contents.any(|it| String::from_utf8_lossy(&it).contains("abandoned"));
        assert!(is_archived, "after {operations} operations: {:?}", disk.list());
    }
}

#[test]
fn a_truncation_waits_for_disk_space() {
    let mut script = diverged();
    let _connection = script.send(1, &follow_old_leader());
    script.wait_for_log(15_000, 1, "archiving and truncating");
    let machine = &mut script.cluster.world.machines[1];
    let used = machine.disk.used_bytes();
    machine.plan_disk(|faults| faults.capacity_bytes = Some(used));
    script.wait_for_log(5_000, 1, "waiting for disk space");
    script.run(5_000);
    script.cluster.world.machines[1].plan_disk(|faults| faults.capacity_bytes = None);
    script.wait(15_000, has_converged);
    assert_eq!(script.call(1, "GET string"), "kept");
    let archives = list_diverged(&script.cluster.world.machines[1].disk).expect("a healthy disk");
    assert_eq!(archives.len(), 1);
}

#[test]
fn a_restart_does_not_commit_what_a_promoted_leader_has_inherited() {
    for (leader, follower) in [(0, 1), (1, 0)] {
        let mut script = pair();
        for host in 0..2 {
            let policy = "KEYSPACE ALTER default acks semi-sync:1 on-lost-acks block";
            assert_eq!(script.call(host, policy), "OK");
        }
        assert_eq!(script.call(0, "SET string inherited"), "OK");
        for host in 0..2 {
            assert_eq!(script.call(host, &format!("REPLICAOF {NOWHERE} {CLIENT_PORT}")), "OK");
        }
        assert_eq!(script.call(leader, "REPLICAOF NO ONE"), "OK");
        script.cluster.intended = leader;
        for _ in 0..2 {
            script.run(100);
            script.kill(leader);
            script.start(leader);
            script.run(1_000);
            let node = script.cluster.world.machines[leader].node();
            assert_eq!(node.map(|it| it.replica.released()), Some(Lsn::ZERO));
        }
        let follow = format!("REPLICAOF {} {CLIENT_PORT}", ip_of(leader));
        assert_eq!(script.call(follower, &follow), "OK");
        script.wait(15_000, has_converged);
        assert_eq!(script.call(leader, "GET string"), "inherited");
        assert_eq!(script.cluster.world.machines[leader].disk.contents("log.uncommitted"), None);
    }
}
