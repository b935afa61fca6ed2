//! Stalls, slow disks and long round trips. All durations are simulated.

use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::invariants::alerts;
use crate::world::{Host, MS, Thread};

impl Script {
    pub(super) fn causes(&self, asked: Host) -> Vec<String> {
        alerts(&self.cluster.world, asked).into_iter().filter_map(|alert| alert.cause).collect()
    }

    pub(super) fn stall(&mut self, host: Host, threads: &[Thread], ms: u64) {
        let until = self.cluster.world.now + ms * MS;
        self.cluster.world.machines[host].stall(threads, until);
    }
}

#[test]
fn short_stalls_cause_no_failover_and_a_long_one_does() {
    let mut script = Script::new(1);
    for _ in 0..20 {
        script.pause(0, 800);
        script.run(1_500);
    }
    assert!(!script.has_logged(1, "no longer the leader"), "{:#?}", script.logged);
    script.pause(0, 10_000);
    script.wait_for_successor(2_500, 0);
}

/// A firewall rejects the leader's connections, so the voters take it for crashed while it holds
/// its lease. Their last renewals reach it late.
fn reject_the_leader(defect: Option<Defect>) {
    let mut script = Script::new(1);
    for voter in [1, 2] {
        script.cluster.world.network.lock().routes[voter][0].latency = 150 * MS;
    }
    plant(defect);
    script.run(1_010);
    // The voters are right to revoke a lease that was just renewed.
    script.cluster.checker.agreed.voters_changed_at = script.cluster.world.now;
    script.cluster.world.close_links(0);
    script.isolate(0, 10_000);
    script.wait_for_successor(1_000, 0);
    script.run(1_000);
}

#[test]
fn a_leader_that_only_seems_to_have_crashed_is_fenced_by_its_lease() {
    reject_the_leader(None);
}

#[test]
#[should_panic(expected = "P9: one lease")]
fn detects_a_grant_during_the_old_lease() {
    reject_the_leader(Some(Defect::GrantWithoutWait));
}

#[test]
#[should_panic(expected = "P9: one lease")]
fn detects_a_lease_that_counts_from_the_response() {
    reject_the_leader(Some(Defect::LeaseFromAnswer));
}

#[test]
fn the_timeout_can_be_raised_and_lowered() {
    let mut script = Script::new(1);
    assert_eq!(script.call(1, "KEYSPACE ALTER default failover-timeout 9000"), "OK");
    script.pause(0, 8_000);
    script.run(10_000);
    assert_eq!(script.leader(), Some(0));
    assert_eq!(script.call(1, "KEYSPACE ALTER default failover-timeout 500"), "OK");
    script.run(5_000);
    script.pause(0, 8_000);
    script.wait_for_successor(1_200, 0);
}

#[test]
fn a_longer_lease_is_waited_out_after_the_timeout_is_lowered() {
    let mut script = Script::new(1);
    assert_eq!(script.call(1, "KEYSPACE ALTER default failover-timeout 30000"), "OK");
    script.run(500);
    script.isolate(0, 60_000);
    let (raft_leader, _) = script.followers();
    assert_eq!(script.call(raft_leader, "KEYSPACE ALTER default failover-timeout 500"), "OK");
    // The checker fails the run if two leases overlap.
    script.wait_for_successor(10_000, 0);
    assert!(!script.cluster.has_lease(0));
}

#[test]
fn a_leader_is_elected_although_every_sync_is_slow() {
    for (seed, sync_ms) in [(1, 500), (2, 500), (3, 1_000)] {
        let mut script = Script::new(seed);
        script.cluster.world.machines.iter_mut().for_each(|it| it.sync_time = sync_ms * MS);
        let (raft_leader, _) = script.followers();
        for host in [0, raft_leader] {
            script.kill(host);
            script.start(host);
        }
        script.run(100);
        script.wait(60 * sync_ms, |it| it.leader().is_some() && it.cluster.complaint().is_none());
        let leader = script.leader().expect("the wait has ended");
        assert_eq!(script.call(leader, "SET k v"), "OK");
        script.wait(30_000, |it| it.causes(leader).contains(&"timers".to_owned()));
    }
}

#[test]
fn voters_can_be_far_apart() {
    let mut script = Script::new(1);
    // With jitter, a round trip takes 200 to 300 ms.
    script
        .cluster
        .world
        .network
        .lock()
        .routes
        .iter_mut()
        .flatten()
        .for_each(|it| it.latency = 100 * MS);
    script.wait(10_000, |it| it.causes(0).contains(&"timers".to_owned()));
    assert_eq!(script.call(0, "KEYSPACE ALTER default failover-timeout 5000"), "OK");
    script.logged.clear();
    script.run(60_000);
    assert!(!script.has_logged(0, "lease expired"), "{:#?}", script.logged);
    assert_eq!((script.leader(), script.causes(0)), (Some(0), Vec::new()));
    // Unlike TCP, the simulated network could deliver the last renewal after the connection's end.
    script.pause(0, 200);
    script.run(190);
    script.kill(0);
    script.wait_for_successor(4_500, 0);
}

#[test]
fn a_leader_with_any_stuck_part_is_replaced_and_says_why() {
    let cases: [(&[Thread], &str); 3] = [
        (&[Thread::FirstWorker], "thread-stalled"),
        (&[Thread::Peers], "thread-stalled"),
        (&[Thread::Sync], "disk-stalled"),
    ];
    for (threads, cause) in cases {
        let mut script = Script::new(1);
        assert_eq!(script.call(0, "KEYSPACE ALTER default fsync everysec"), "OK");
        assert_eq!(script.call(0, "SET k v"), "OK");
        script.stall(0, threads, 20_000);
        let _write = script.send(0, "SET other v");
        let leader = script.wait_for_successor(7_000, 0);
        assert_eq!(script.call(leader, "GET k"), "v");
        assert!(script.causes(leader).contains(&cause.to_owned()), "{threads:?}");
        let resignations = script.logged.iter().filter(|(_, it)| it.contains("stepping down"));
        assert_eq!(resignations.count(), 1);
        script.wait(30_000, |it| it.cluster.complaint().is_none());
    }
}
