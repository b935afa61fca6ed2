//! Automatic and planned failovers. All durations are simulated.

use super::Script;
use crate::world::{CLIENT_PORT, Host, ip_of};

#[test]
fn a_killed_leader_is_replaced_without_waiting_for_the_timeout() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "SET k v"), "OK");
    script.kill(0);
    let leader = script.wait_for_successor(600, 0);
    assert_eq!(script.call(leader, "GET k"), "v");
}

#[test]
fn a_leader_that_restarts_after_a_power_failure_is_replaced_without_a_timeout() {
    let mut script = Script::new(1);
    script.cluster.world.power_off(0);
    script.kill(0);
    script.start(0);
    script.wait_for_log(300, 1, "it did not shut down cleanly");
    script.wait(300, |it| it.leader().is_some());
}

#[test]
fn a_follower_that_has_caught_up_after_a_power_failure_counts_in_an_election() {
    let mut script = Script::new(1);
    let (_, follower) = script.followers();
    assert_eq!(script.call(0, "SET k v"), "OK");
    script.cluster.power_off(follower);
    script.wait_for_log(3_000, 0, "has caught up");
    script.kill(0);
    script.wait_for_successor(3_000, 0);
}

#[test]
fn a_dropped_follower_is_elected_if_it_has_what_its_leader_lost_in_a_power_failure() {
    // In some runs, the write has reached the leader's disk.
    let leaders = [1, 2, 3, 4].map(|seed| {
        let mut script = Script::with_witness(seed, Some(2));
        script.kill(1);
        script.wait_for_log(2_000, 0, "is no longer electable");
        script.run(100);
        script.cluster.world.machines[0].syncs_hang_until = u64::MAX;
        assert_eq!(script.call(0, "SET k v"), "OK");
        let leader = script.cluster.world.machines[0].node().expect("it runs");
        let commit = leader.replica.replication.commit();
        script.start(1);
        // The follower has the write a moment before it becomes electable again.
        script.wait(2_000, |it| {
            it.cluster.world.machines[1]
                .node()
                .is_some_and(|it| it.replica.log.written_end().is_some_and(|end| end.lsn >= commit))
        });
        script.cluster.power_off(0);
        script.cluster.world.machines[0].syncs_hang_until = 0;
        script.wait(10_000, |it| it.leader().is_some());
        let leader = script.leader().expect("it has a leader");
        assert_eq!(script.call(leader, "GET k"), "v", "seed {seed}");
        leader
    });
    assert!(leaders.contains(&1), "{leaders:?}");
}

#[test]
fn a_handover_does_not_wait_for_the_lease() {
    let mut script = Script::new(1);
    script.send(1, &format!("FAILOVER NOW NODE {}", script.id(2)));
    assert_eq!(script.wait_for_successor(200, 0), 2);
}

#[test]
fn a_handover_waits_for_no_sync_that_the_leader_has_not_requested() {
    let mut script = Script::new(1);
    assert_eq!(script.call(2, "CONFIG SET fsync no"), "OK");
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async ack-level flushed"), "OK");
    script.run(1_000);
    assert_eq!(script.call(0, "SET k v"), "OK");
    script.send(1, &format!("FAILOVER NOW NODE {}", script.id(2)));
    assert_eq!(script.wait_for_successor(200, 0), 2);
    assert_eq!(script.call(2, "GET k"), "v");
}

#[test]
fn an_idle_cluster_syncs_for_a_stricter_ack_level() {
    let mut script = Script::new(1);
    (0..3).for_each(|host| assert_eq!(script.call(host, "CONFIG SET fsync no"), "OK"));
    assert_eq!(script.call(0, "SET k v"), "OK");
    assert_eq!(script.call(0, "KEYSPACE ALTER default ack-level flushed"), "OK");
    script.run(500);
    let leader = script.cluster.world.machines[0].peers().and_then(|it| it.leader());
    assert!(leader.is_some_and(|it| it.wants_flush() && it.is_policy_in_force()));
}

#[test]
fn a_new_raft_leader_waits_for_reports_before_it_refuses_a_failover() {
    for seed in 1..=10 {
        let mut script = Script::new(seed);
        let (raft_leader, other) = script.followers();
        script.kill(raft_leader);
        let _connection = script.send(0, "FAILOVER NOW");
        assert_eq!(script.wait_for_successor(3_000, 0), other, "seed {seed}");
    }
}

#[test]
fn a_forced_failover_to_a_dead_node_fails_and_another_node_is_elected() {
    let mut script = Script::new(1);
    let (raft_leader, dead) = script.followers();
    script.kill(dead);
    let reply = script.call(raft_leader, &format!("FAILOVER NOW NODE {} FORCE", script.id(dead)));
    assert!(reply.contains("is not eligible to lead"), "{reply}");
    assert_eq!(script.call(0, "SET k v"), "OK");
}

#[test]
fn a_leader_that_was_deposed_during_a_handover_can_hand_over_later() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default failover-timeout 500"), "OK");
    script.run(3_000);
    let (raft_leader, successor) = script.followers();
    script.pause(successor, 100);
    assert_eq!(script.call(0, "SET k 1"), "OK");
    let _connection = script.send(0, &format!("FAILOVER NOW NODE {}", script.id(successor)));
    script.run(30);
    script.isolate(0, 700);
    script.wait_for_successor(3_000, 0);
    for to in [0, successor] {
        script.run(2_000);
        script.call(raft_leader, &format!("FAILOVER NOW NODE {}", script.id(to)));
        script.wait(1_000, |it| it.leader() == Some(to));
    }
}

/// Starts a handover to a node that is paused and lags. Returns the Raft leader too.
fn stalled_handover(timeout_ms: u64) -> (Script, Host) {
    let mut script = Script::new(1);
    let (raft_leader, successor) = script.followers();
    script.pause(successor, 60_000);
    assert_eq!(script.call(0, "SET k 1"), "OK");
    let command = format!("FAILOVER TO {} {CLIENT_PORT} TIMEOUT {timeout_ms}", ip_of(successor));
    let _connection = script.send(0, &command);
    script.run(50);
    (script, raft_leader)
}

#[test]
fn an_aborted_handover_resumes_writes_at_once() {
    let (mut script, _) = stalled_handover(20_000);
    let mut write = script.send(0, "SET k 2");
    assert_eq!(script.call(0, "FAILOVER ABORT"), "OK");
    assert_eq!(script.reply(50, &mut write), "OK");
    assert_eq!(script.call(0, "FAILOVER ABORT"), "ERR No failover in progress.");
}

#[test]
fn a_handover_holds_writes_until_its_timeout() {
    for timeout_ms in [300, 1_500] {
        let (mut script, _) = stalled_handover(timeout_ms);
        let mut write = script.send(0, "SET k 2");
        script.run(timeout_ms - 100);
        assert_eq!(write.receive().ok(), Some(None), "{:#?}", script.logged);
        assert_eq!(script.reply(200, &mut write), "OK");
    }
}

#[test]
fn writes_do_not_wait_for_a_handover_that_the_control_plane_has_forgotten() {
    let (mut script, raft_leader) = stalled_handover(3_600_000);
    script.kill(raft_leader);
    script.start(raft_leader);
    let mut write = script.send(0, "SET k 2");
    assert_eq!(script.reply(3_000, &mut write), "OK");
}

#[test]
fn under_manual_failover_a_leader_with_a_full_disk_resumes_once_it_has_room() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "KEYSPACE ALTER default failover manual"), "OK");
    let machine = &mut script.cluster.world.machines[0];
    let used = machine.disk.used_bytes();
    machine.plan_disk(|faults| faults.capacity_bytes = Some(used));
    let _write = script.send(0, &format!("SET k {}", "v".repeat(200_000)));
    assert!(!script.run_until(10_000, |it| it.leader().is_some_and(|host| host != 0)));
    script.cluster.world.machines[0].plan_disk(|faults| faults.capacity_bytes = None);
    script.run(2_000);
    assert_eq!((script.call(0, "SET k v").as_str(), script.leader()), ("OK", Some(0)));
}

#[test]
fn a_leader_with_a_full_disk_stays_until_a_follower_has_room() {
    let mut script = Script::new(1);
    for machine in &mut script.cluster.world.machines {
        let used = machine.disk.used_bytes();
        machine.plan_disk(|faults| faults.capacity_bytes = Some(used));
    }
    let set = format!("SET k {}", "v".repeat(100));
    assert!((0..10_000).any(|_| script.call(0, &set) != "OK"));
    assert!(!script.run_until(10_000, |it| it.leader() != Some(0)), "{:#?}", script.logged);
    for machine in &mut script.cluster.world.machines[1..] {
        machine.plan_disk(|faults| faults.capacity_bytes = None);
    }
    script.wait_for_successor(10_000, 0);
}

#[test]
fn a_former_leader_counts_in_an_election_after_it_has_truncated_its_log() {
    let mut script = Script::new(1);
    assert_eq!(script.call(0, "SET k kept"), "OK");
    script.isolate(0, 3_000);
    let _write = script.send(0, "SET k unacknowledged");
    let second = script.wait_for_successor(3_000, 0);
    script.wait_for_log(15_000, 0, "archiving and truncating");
    script.kill(second);
    let third = script.wait_for_successor(3_000, second);
    assert_eq!(script.call(third, "GET k"), "kept");
}

#[test]
fn a_node_that_has_emptied_its_log_for_a_full_sync_is_not_elected() {
    let mut script = Script::with_witness(1, Some(2));
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    assert_eq!(script.call(0, "SET k kept"), "OK");
    script.run(1_000);
    script.isolate(0, 3_000);
    // Snapshots of diverged writes replace the start of the log, so the common prefix can't be
    // loaded.
    for _ in 0..3 {
        assert_eq!(script.call(0, &format!("SET diverged {}", "v".repeat(40_000))), "OK");
        assert_eq!(script.call(0, "SAVE"), "OK");
    }
    assert_eq!(script.wait_for_successor(3_000, 0), 1);
    script.wait_for_log(15_000, 0, "archiving and truncating");
    script.kill(1);
    assert!(!script.run_until(5_000, |it| it.leader().is_some()), "{:#?}", script.logged);
    script.start(1);
    assert_eq!(script.wait_for_successor(3_000, 0), 1);
    assert_eq!(script.call(1, "GET k"), "kept");
}

#[test]
fn a_demotion_waits_until_it_is_known_which_voters_are_alive() {
    // The new Raft leader has yet to hear from the paused one, without which there is no majority.
    let mut script = Script::new(1);
    let (paused, other) = script.followers();
    script.pause(paused, 1_500);
    script.run(1_200);
    assert_eq!(script.call(other, &format!("CLUSTER DEMOTE-VOTER {}", script.id(0))), "OK");

    // Demotions are decided every 500 ms.
    for offset_ms in [0, 125, 250, 375] {
        let mut script = Script::new(1);
        let (raft_leader, other) = script.followers();
        script.run(offset_ms);
        script.kill(0);
        let _request =
            script.send(raft_leader, &format!("CLUSTER DEMOTE-VOTER {}", script.id(other)));
        script.run(5_000);
        let view = script.cluster.checker.agreed.newest().expect("the cluster has formed");
        assert!(view.state.is_barred(script.id(other)));
        assert_eq!(script.call(raft_leader, "KEYSPACE ALTER default failover-timeout 3000"), "OK");
        assert_eq!(script.call(raft_leader, "SET k v"), "OK");
    }
}
