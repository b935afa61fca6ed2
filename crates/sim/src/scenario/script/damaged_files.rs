//! Damaged files: repair from memory, rejoins, accepted losses and the comparison of followers.

use std::ops::Range;

use trefoil_clock::defect::{Defect, plant};
use trefoil_config::settings::Settings;
use trefoil_log::Disk as _;
use trefoil_replica::feed::change_slots::Place;
use trefoil_replica::feed::changes::feed::{self, Start};
use trefoil_replica::repair::scrub::state::Check;
use trefoil_wire::refusal::Refusal;

use super::Script;
use crate::panics;
use crate::rng::Rng;
use crate::scenario::Topology::{self, Leaderless, Managed, Manual, Regions, Sharded};
use crate::scenario::consumer::ReachableLogs;
use crate::scenario::damage::Damage;
use crate::scenario::plan::Plan;
use crate::world::{CLIENT_PORT, Host, MS, SECOND, ip_of};

const KEYS: usize = 12;
/// A start needs fewer changes to the disk than this.
const CHANGES_MAX: u64 = 500;

/// A cluster with the default policies, in which n0, n1 and n2 have the same keys.
fn cluster(topology: Topology) -> Script {
    let mut rng = Rng::new(1);
    let (nodes, shards, shard_size) = match topology {
        Leaderless => (4, 3, 1),
        Regions => (7, 2, 3),
        Sharded => (9, 3, 3),
        _ => (3, 1, 3),
    };
    let plan = Plan {
        nodes,
        shards,
        shard_size,
        far_from: nodes,
        voters: 3,
        witness: None,
        policy: Settings::default().policy(),
        discovers: topology == Leaderless,
        drifts_most: false,
        syncs_always: false,
        restart_after: MS,
        scrub_interval_s: 2,
        ..Plan::draw(topology, &mut rng)
    };
    Script::of(plan, rng)
}

fn value(key: usize) -> String {
    format!("<value-{key}>")
}

impl Script {
    fn write_keys(&mut self, keys: Range<usize>) {
        for key in keys {
            assert_eq!(self.call(0, &format!("SET {{b}}{key} {}", value(key))), "OK");
        }
        self.run(200);
    }

    fn is_healthy(&self) -> bool {
        self.cluster.complaint().or_else(|| self.cluster.lasting_alert()).is_none()
    }

    /// Waits until the cluster is HEALTHY, and reads the keys through each of their nodes.
    #[track_caller]
    fn assert_heals_with(&mut self, keys: usize) {
        let has_healed = (0..600).any(|_| {
            self.run(100);
            self.is_healthy()
        });
        let missing = self.cluster.complaint().or_else(|| self.cluster.lasting_alert());
        assert!(has_healed, "{missing:?}: {:#?}", self.logged);
        for (host, key) in (0..3).flat_map(|host| (0..keys).map(move |key| (host, key))) {
            assert_eq!(self.call(host, &format!("GET {{b}}{key}")), value(key), "n{host}");
        }
    }

    /// The file with this prefix that holds a key's value, and the value's offset.
    #[track_caller]
    fn locate(&self, host: Host, prefix: &str, key: usize) -> (String, u64) {
        let (disk, value) = (&self.cluster.world.machines[host].disk, value(key));
        let names = disk.list().expect("the disk works").into_iter();
        let found = names.filter(|name| name.starts_with(prefix)).find_map(|name| {
            let at =
                disk.contents(&name)?.windows(value.len()).position(|it| it == value.as_bytes());
            Some((name, at? as u64))
        });
        found.expect("a file holds the value")
    }

    #[track_caller]
    fn damage_key(&mut self, host: Host, prefix: &str, key: usize, damage: fn(u64) -> Damage) {
        let (name, offset) = self.locate(host, prefix, key);
        self.cluster.damage(host, &name, &damage(offset));
    }

    /// Crashes a process after this many changes to its disk. Returns false if `is_done` comes
    /// first.
    fn crash_after(&mut self, host: Host, changes: u64, is_done: impl Fn(&Script) -> bool) -> bool {
        let machine = &mut self.cluster.world.machines[host];
        let last = machine.disk.changes_done() + changes;
        machine.plan_disk(|faults| faults.power_off_after = Some(last));
        self.expected_exit = Some("the power is off");
        let has_crashed = |it: &Script| it.cluster.world.machines[host].disk.changes_done() >= last;
        self.wait(30_000, |it| has_crashed(it) || is_done(it));
        if !has_crashed(self) {
            self.cluster.world.machines[host].plan_disk(|faults| faults.power_off_after = None);
            return false;
        }
        self.kill(host);
        true
    }

    fn start_and_load(&mut self, host: Host) {
        self.start(host);
        self.wait(10_000, |it| it.cluster.is_running(host));
    }
}

#[track_caller]
fn assert_detected(defect: Defect, violation: &str, scenario: impl FnOnce()) {
    plant(Some(defect));
    let result = panics::catch(scenario);
    plant(None);
    let text = result.expect_err("the defect fails the script");
    assert!(text.contains(&format!("Some(\"{violation}")), "{defect:?}: {text}");
}

/// All nodes stop, and the leader's log is damaged. It starts with a lagging follower, and the only
/// node that has all records starts later.
fn damage_the_leader(key: usize, damage: fn(u64) -> Damage, accepts_loss: bool) {
    let mut script = cluster(Managed);
    script.write_keys(0..2);
    script.kill(2);
    script.write_keys(2..KEYS);
    (0..2).for_each(|host| script.kill(host));
    script.damage_key(0, "wal-", key, damage);
    if accepts_loss {
        script.cluster.repair_log(0);
    }
    script.start(0);
    script.start(2);
    assert!(!script.run_until(8_000, |it| it.leader().is_some()), "{:#?}", script.logged);
    script.start(1);
    script.assert_heals_with(KEYS);
}

#[test]
fn a_leader_that_lost_records_is_not_elected_with_a_lagging_follower() {
    damage_the_leader(KEYS / 2, Damage::FlippedBit, true);
    damage_the_leader(KEYS / 2, Damage::ReadError, true);
    damage_the_leader(KEYS - 1, Damage::Truncated, true);
    damage_the_leader(KEYS - 1, Damage::Truncated, false);
}

#[test]
fn a_start_from_a_shortened_log_is_detected() {
    let scenario = || damage_the_leader(KEYS - 1, Damage::Truncated, false);
    assert_detected(Defect::ShortLogAccepted, "P1/P2", scenario);
}

/// Damages the synced log of n1 while it is stopped.
fn stop_and_damage(script: &mut Script) {
    script.write_keys(0..KEYS);
    script.run(1_500);
    script.kill(1);
    script.damage_key(1, "wal-", KEYS - 1, Damage::FlippedBit);
}

fn rejoin(script: &mut Script) {
    let former = script.id(1);
    stop_and_damage(script);
    script.start(1);
    script.assert_heals_with(KEYS);
    assert_ne!(script.id(1), former);
}

#[test]
fn every_mode_repairs_all_nodes_at_once_and_lets_a_stopped_one_rejoin() {
    for topology in [Manual, Managed, Sharded, Regions, Leaderless] {
        println!("{topology:?}");
        let mut script = cluster(topology);
        script.write_keys(0..KEYS);
        assert_eq!(script.call(2, "SAVE"), "OK");
        script.damage_key(0, "wal-", 1, Damage::FlippedBit);
        script.damage_key(1, "wal-", KEYS - 1, |_| Damage::Deleted);
        script.damage_key(2, "snap-", 1, Damage::ReadError);
        script.wait(10_000, |it| (0..3).all(|host| !it.cluster.checker.is_damaged(host)));
        (0..3).for_each(|host| script.cluster.kill(host));
        script.assert_heals_with(KEYS);
        rejoin(&mut script);
    }
}

#[test]
fn a_rejoin_under_the_old_id_is_detected() {
    assert_detected(Defect::RejoinKeepsIdentity, "P1/P2", || rejoin(&mut cluster(Managed)));
}

#[test]
fn an_asynchronous_leader_keeps_its_files_until_the_operator_accepts_the_loss() {
    let mut script = cluster(Managed);
    assert_eq!(script.call(0, "KEYSPACE ALTER default acks async"), "OK");
    script.run(1_000);
    script.write_keys(0..KEYS);
    script.kill(0);
    script.damage_key(0, "wal-", 1, Damage::FlippedBit);
    script.start(0);
    assert!(!script.run_until(8_000, |it| it.cluster.is_running(0)), "{:#?}", script.logged);
    assert!(script.has_logged(0, "trefoil log repair"), "{:#?}", script.logged);
    script.cluster.kill(0);
    script.cluster.repair_log(0);
    script.assert_heals_with(KEYS);
}

#[test]
fn a_crash_at_any_step_of_a_repair_adds_no_damage() {
    let mut script = cluster(Manual);
    let (disk, mut keys) = (script.cluster.world.machines[1].disk.clone(), 0);
    for prefix in ["wal-", "snap-"] {
        for changes in 1.. {
            script.write_keys(keys..keys + 1);
            if prefix == "snap-" {
                assert_eq!(script.call(1, "SAVE"), "OK");
            }
            let (name, offset) = script.locate(1, prefix, keys);
            keys += 1;
            script.cluster.damage(1, &name, &Damage::FlippedBit(offset));
            let head = || Some(disk.contents(&name)?.get(..=offset as usize)?.to_vec());
            let node = script.cluster.world.machines[1].node().cloned().expect("it runs");
            let (damaged, repairs) = (head(), || node.replica.scrub.get(Check::Files).repaired);
            let before = repairs();
            if !script.crash_after(1, changes, |_| repairs() > before) {
                break;
            }
            // With the bit flipped back, the node must recover all its records.
            if head() == damaged {
                script.cluster.damage(1, &name, &Damage::FlippedBit(offset));
            }
            script.start_and_load(1);
            assert_eq!(
                script.id(1),
                node.replica.replication.identity().node,
                "{:#?}",
                script.logged
            );
            script.assert_heals_with(0);
        }
    }
    script.assert_heals_with(keys);
}

#[test]
fn a_rejoin_continues_after_a_crash_at_any_step() {
    let mut script = cluster(Managed);
    let former = script.id(1);
    stop_and_damage(&mut script);
    let damaged = script.cluster.world.machines[1].disk.clone();
    let has_decided = (1..CHANGES_MAX).any(|changes| {
        script.start(1);
        script.crash_after(1, changes, |_| false);
        damaged.contents("node.rejoin").is_some()
    });
    assert!(has_decided, "{:#?}", script.logged);
    // While the peers are down, they admit no new node, so each attempt can start afresh.
    script.kill(0);
    script.kill(2);
    let has_loaded = (1..CHANGES_MAX).any(|changes| {
        let machine = &mut script.cluster.world.machines[1];
        machine.disk = damaged.clone();
        machine.disk = machine.copy_disk().expect("the disk works");
        script.start(1);
        let has_crashed = script.crash_after(1, changes, |it| it.cluster.is_running(1));
        if has_crashed {
            script.cluster.world.power_off(1);
            script.start_and_load(1);
        }
        assert_ne!(script.id(1), former);
        script.locate(1, "damaged-", 0);
        script.kill(1);
        !has_crashed
    });
    assert!(has_loaded, "{:#?}", script.logged);
    script.run(1_000);
    script.start(0);
    script.start(2);
    script.wait(15_000, |it| it.leader().is_some());
    let deadline = script.cluster.world.now + 120 * SECOND;
    for changes in 1.. {
        script.start_and_load(1);
        if !script.crash_after(1, changes, |it| it.cluster.complaint().is_none()) {
            break;
        }
        assert!(script.cluster.world.now < deadline, "it does not join: {:#?}", script.logged);
    }
    script.assert_heals_with(KEYS);
}

#[test]
fn a_bad_sector_in_unused_space_does_not_prevent_a_start() {
    let mut script = cluster(Manual);
    script.write_keys(0..1);
    script.kill(0);
    let ((name, _), disk) = (script.locate(0, "wal-", 0), &script.cluster.world.machines[0].disk);
    disk.fail_reads(&name, disk.contents(&name).expect("it exists").len() as u64 - 1);
    script.start(0);
    script.assert_heals_with(1);
}

/// The disk corrupts a new snapshot, and the node crashes before a scrub could find that.
fn corrupt_a_new_snapshot() {
    let mut script = cluster(Managed);
    assert_eq!(script.call(1, "CONFIG SET scrub-interval 0"), "OK");
    script.write_keys(0..KEYS);
    // Fills several segments, so that a snapshot releases the first.
    let bytes = script.cluster.world.machines[1].config.log.segment_bytes as usize;
    for _ in 0..4 {
        assert_eq!(script.call(0, &format!("SET filler {}", "x".repeat(bytes))), "OK");
    }
    script.run(20_000);
    script.cluster.world.machines[1].disk.corrupt_next_write("snap-");
    let reply = script.call(1, "SAVE");
    script.run(1_500);
    script.cluster.kill(1);
    script.assert_heals_with(KEYS);
    assert!(reply.starts_with("ERR") && script.has_logged(1, "failed its read-back"), "{reply}");
}

#[test]
fn a_corrupted_snapshot_replaces_nothing() {
    corrupt_a_new_snapshot();
}

#[test]
fn a_snapshot_that_is_not_read_back_is_detected() {
    assert_detected(Defect::SnapshotNotReadBack, "self-repair", corrupt_a_new_snapshot);
}

#[test]
fn the_leader_finds_a_follower_that_skips_an_effect() {
    // The simulator's own comparison does not know this key.
    for (defect, commands) in [
        (Defect::ListRemovalLost, ["RPUSH other a b c", "LPOP other"]),
        (Defect::ListRemovalTwice, ["RPUSH other a b c", "LPOP other"]),
        (Defect::FieldDeadlineLost, ["HSET other a 1", "HSETEX other EX 900 FIELDS 1 a 1"]),
        (Defect::SetRemovalLost, ["SADD other a b", "SREM other a"]),
        (Defect::ScoreLost, ["ZADD other 1 a", "ZADD other 2 a"]),
    ] {
        assert_detected(defect, "data mismatch", || {
            let mut script = cluster(Manual);
            commands.into_iter().for_each(|command| _ = script.call(0, command));
            script.run(3_000);
        });
    }
}

#[test]
#[should_panic(expected = "damaged file: n1")]
fn damage_that_was_not_injected_fails_a_script() {
    let mut script = cluster(Manual);
    script.write_keys(0..1);
    let (name, offset) = script.locate(1, "wal-", 0);
    script.cluster.world.machines[1].disk.flip_bit(&name, offset, 0);
    script.run(3_000);
}

/// A cursor at the current end of a node's log.
fn places_now(script: &Script, host: Host) -> Vec<Place> {
    let world = &script.cluster.world;
    let node = world.machines[host].node().expect("the node runs");
    let logs = &mut ReachableLogs::of(world, host, false);
    let cursor = feed::start(&node.replica, logs, Start::Now).expect("a healthy cluster");
    cursor.places().collect()
}

/// Deletes a full segment of n1. Returns cursors from before its records and from after them.
fn lose_a_segment(script: &mut Script) -> [Vec<Place>; 2] {
    let before = places_now(script, 0);
    script.write_keys(0..1);
    let (name, _) = script.locate(1, "wal-", 0);
    let mut keys = 1;
    while script.locate(1, "wal-", keys - 1).0 == name {
        script.write_keys(keys..keys + KEYS);
        keys += KEYS;
    }
    let after = places_now(script, 0);
    script.write_keys(keys..keys + 1);
    script.cluster.damage(1, &name, &Damage::Deleted);
    [before, after]
}

#[test]
fn only_damage_after_the_cursor_in_its_own_log_excuses_a_gap_in_a_nodes_feed() {
    for (host, cursor, is_excused) in [(1, 0, true), (1, 1, false), (0, 0, false)] {
        let mut script = cluster(Managed);
        let cursors = lose_a_segment(&mut script);
        let (checker, world) = (&mut script.cluster.checker, &script.cluster.world);
        checker.on_damaged(0, "manifest", 0);
        checker.on_feed_gap(world, host, &cursors[cursor], "trimmed");
        let is_reported = checker.violation().is_some_and(|it| it.contains("P22: gap"));
        assert_eq!(is_reported, !is_excused, "n{host}, cursor {cursor}");
    }
}

#[test]
fn only_a_loss_after_its_cursor_excuses_a_gap_in_a_slot() {
    let mut script = cluster(Managed);
    let before = places_now(&script, 0);
    script.write_keys(0..KEYS);
    script.cluster.checker.on_log_lost(1);
    let after = places_now(&script, 0);
    script.write_keys(0..KEYS);
    let checker = &mut script.cluster.checker;
    checker.on_slot_stopped(0, &before, "GAP trimmed");
    assert_eq!(checker.violation(), None);
    checker.on_slot_stopped(0, &after, "GAP trimmed");
    assert!(checker.violation().is_some_and(|it| it.contains("P22: INTO stops")));
}

#[test]
fn only_damage_to_the_named_segment_of_a_leader_excuses_an_unknown_outcome() {
    for (host, name, is_excused) in
        [(0, "wal-1.log", true), (0, "wal-2.log", false), (1, "wal-1.log", false)]
    {
        let mut script = Script::new(1);
        script.run(3_000);
        let (checker, world) = (&mut script.cluster.checker, &script.cluster.world);
        checker.on_damaged(host, name, 0);
        let error = Refusal::WriteReplyLost.with(&[&"wal-1.log is damaged at byte 100"]);
        checker.check_unknown(world, 2, world.now - 500 * MS, error.text());
        assert_eq!(checker.violation().is_none(), is_excused, "{name} of n{host}");
    }
}

fn truncate_the_log_of_a_replicaof_leader() {
    let mut script = cluster(Manual);
    for host in 0..3 {
        assert_eq!(script.call(host, "KEYSPACE ALTER default acks sync"), "OK");
    }
    script.run(2_000);
    script.write_keys(0..KEYS);
    script.kill(0);
    script.damage_key(0, "wal-", 3, Damage::Truncated);
    script.start_and_load(0);
    script.assert_heals_with(KEYS);
}

#[test]
fn a_replicaof_leader_may_forget_only_the_records_that_it_recovers() {
    truncate_the_log_of_a_replicaof_leader();
    assert_detected(Defect::ShortLogAccepted, "P1/P2", truncate_the_log_of_a_replicaof_leader);
}

#[test]
fn a_repaired_leader_without_known_followers_truncates_no_other_node() {
    let mut script = cluster(Manual);
    for host in 0..3 {
        assert_eq!(script.call(host, "KEYSPACE ALTER default acks semi-sync:1"), "OK");
    }
    script.run(2_000);
    script.write_keys(0..KEYS);
    script.kill(0);
    assert_eq!(script.call(1, "REPLICAOF NO ONE"), "OK");
    script.kill(1);
    let follow = |host| format!("REPLICAOF {} {CLIENT_PORT}", ip_of(host));
    assert_eq!(script.call(2, &follow(1)), "OK");
    script.damage_key(1, "wal-", 3, Damage::Truncated);
    assert!(script.cluster.repair_log(1));
    script.start_and_load(1);
    script.run(3_000);
    assert_eq!(script.leader(), None);
    assert_eq!(script.call(2, "REPLICAOF NO ONE"), "OK");
    script.cluster.intended = 2;
    script.start_and_load(0);
    script.wait(1_000, |it| it.cluster.world.machines[0].is_serving());
    for host in [0, 1] {
        assert_eq!(script.call(host, &follow(2)), "OK");
    }
    script.assert_heals_with(KEYS);
}

#[test]
fn a_new_member_counts_as_intact_once_it_follows() {
    let mut script = cluster(Managed);
    script.write_keys(0..KEYS);
    script.kill(2);
    script.damage_key(2, "wal-", 3, Damage::FlippedBit);
    script.start_and_load(2);
    script.wait_for_log(10_000, 2, "this node follows");
    let node = script.cluster.world.machines[2].node().expect("it has rejoined");
    assert!(node.replica.control_plane.proposals.standing().intact);
}
