//! P17 under `local_quorum`: ordered commands leave their zone, and plain ones do not.

use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::invariants::mixed::{GUARANTEE, LEASE_MS};
use crate::panics;
use crate::rng::Rng;
use crate::scenario::mixed::{Call, Client};
use crate::scenario::plan::Plan;
use crate::world::{Host, MS, Thread, words};

/// The nodes of each zone. With `n 3`, each stores half of the partitions.
const ZONES: [[Host; 2]; 3] = [[0, 3], [1, 4], [2, 5]];
/// Enough locks that some have their primary, and their guarded key, on any node.
const LOCKS: usize = 12;

fn three_zones() -> Script {
    let mut rng = Rng::new(1);
    let drawn = Plan::draw_local_zones(3, 6, &mut rng);
    let mut script = Script::of(Plan { restart_after: MS, scrub_interval_s: 0, ..drawn }, rng);
    assert_eq!(script.call(0, "KEYSPACE ALTER default r local_quorum w local_quorum"), "OK");
    script.run(500);
    script
}

/// The script passes, and violates the guarantee once the defect is planted.
#[track_caller]
fn assert_detected(defect: Defect, run: fn(&mut Script)) {
    run(&mut three_zones());
    let mut script = three_zones();
    plant(Some(defect));
    let result = panics::catch(move || run(&mut script));
    plant(None);
    let text = result.expect_err("the defect is not detected");
    assert!(text.contains(&format!("{GUARANTEE}: ")), "{text}");
}

impl Script {
    fn cut_off_zone(&mut self, zone: usize, ms: u64) {
        let others = (0..6).filter(|host| !ZONES[zone].contains(host));
        let routes =
            others.flat_map(|a| ZONES[zone].into_iter().flat_map(move |b| [(a, b), (b, a)]));
        self.block(&Vec::from_iter(routes), ms);
    }

    /// Takes a lock, updates the key that it guards, and releases it, alternating between the nodes
    /// of a zone. Meanwhile the `slow` nodes merge nothing.
    #[track_caller]
    fn update_in_zone(&mut self, [a, b]: [Host; 2], lock: usize, slow: &[Host]) {
        let read = self.perform_mixed(a, Call::Lock(lock)).expect("the lock is free");
        let update = self.perform_mixed(b, read).expect("an update follows");
        slow.iter().for_each(|host| self.stall(*host, &[Thread::Receivers], 300));
        let release = self.perform_mixed(b, update).expect("a release follows");
        self.perform_mixed(a, release);
    }

    fn pass_locks_on(&mut self, slow: &[Host]) {
        for lock in 0..LOCKS {
            self.update_in_zone(ZONES[0], lock, slow);
            self.update_in_zone(ZONES[1], lock, &[]);
        }
    }
}

#[test]
fn detects_a_lock_that_is_released_before_its_zone_has_sent_the_holders_writes() {
    assert_detected(Defect::HomeSkipsHandoff, |script| {
        for lock in 0..LOCKS / 3 {
            for (at, host) in ZONES[0].into_iter().enumerate() {
                // The zone's other node keeps its links, so it can release a lock that it stores.
                let a = ZONES[0][1 - at];
                let read = script.perform_mixed(a, Call::Lock(lock)).expect("the lock is free");
                let update = script.perform_mixed(a, read).expect("an update follows");
                script.block(&[1, 2, 4, 5].map(|to| (host, to)), 400);
                let release = script.perform_mixed(a, update).expect("a release follows");
                let mut holder = Client::connect(&script.cluster, a, a);
                holder.send(&mut script.cluster, &[release]);
                let read = (0..200).find_map(|_| script.perform_mixed(1, Call::Lock(lock)));
                let read = read.expect("the lock is released");
                let update = script.perform_mixed(1, read).expect("an update follows");
                let release = script.perform_mixed(1, update).expect("a release follows");
                script.perform_mixed(1, release);
                script.finish_mixed(&mut holder);
            }
        }
    });
}

#[test]
fn detects_a_lock_that_is_granted_before_its_zone_has_caught_up() {
    assert_detected(Defect::ReplySkipsHandoff, |script| script.pass_locks_on(&ZONES[1][1..]));
}

#[test]
fn detects_a_renewal_in_a_zone_that_is_cut_off() {
    assert_detected(Defect::RenewalStaysLocal, |script| {
        // One of the two other zones is then sure to have the primary.
        script.cut_off_zone(2, 7_000);
        script.run(6_000);
        script.perform_mixed(0, Call::Lease(0));
        script.run(3_000);
        let renewal = script.perform_mixed(2, Call::Lease(0)).expect("the lease is free");
        script.cut_off_zone(2, 2 * LEASE_MS);
        script.run(LEASE_MS / 2);
        let mut holder = Client::connect(&script.cluster, 2, 2);
        holder.send(&mut script.cluster, &[renewal]);
        script.run(LEASE_MS / 8);
        holder.poll(&mut script.cluster);
        script.run(LEASE_MS / 2);
        assert!(script.perform_mixed(0, Call::Lease(0)).is_some(), "the lease has expired");
        script.finish_mixed(&mut holder);
    });
}

#[test]
fn a_pop_sees_the_pushes_of_its_zone_and_a_pipeline_keeps_its_order() {
    let mut script = three_zones();
    for (queue, [a, b]) in ZONES.into_iter().cycle().take(LOCKS).enumerate() {
        assert_eq!(script.call(a, &format!("RPOP q{queue}")), "Null");
        script.cut_off_zone(a, 200);
        assert_eq!(script.call(a, &format!("RPUSH q{queue} job")), "Integer(1)");
        assert_eq!(script.call(b, &format!("BLPOP q{queue} 0.001")).matches("Bulk").count(), 2);
        assert_eq!(script.call(a, &format!("LLEN q{queue}")), "Integer(0)");

        let lines = [
            "SET # 1",
            "INCR #",
            "GET #",
            "SET other 1",
            "WATCH #",
            "MULTI",
            "INCR #",
            "EXEC",
            "GET #",
        ];
        let lines = lines.map(|line| line.replace('#', &format!("n{queue}")));
        let mut client = script.send(b, &lines[0]);
        client.send(&Vec::from_iter(lines[1..].iter().map(|line| words(line))));
        let replies = lines.map(|_| script.reply(5_000, &mut client)).join(" ");
        assert_eq!(replies, "OK Integer(2) 2 OK OK OK QUEUED Array([Integer(3)]) 3");
    }
}

#[test]
fn ordered_commands_outlast_any_zone_and_plain_ones_stay_in_theirs() {
    let mut script = three_zones();
    let mut count = 0;
    let mut draw_ids = |script: &mut Script, host| {
        count += 1;
        for key in 0..LOCKS {
            assert_eq!(script.call(host, &format!("INCR id{key}")), format!("Integer({count})"));
        }
    };
    for (zone, [a, b]) in ZONES.into_iter().enumerate() {
        draw_ids(&mut script, a);
        script.cut_off_zone(zone, 14_000);
        for key in 0..LOCKS {
            assert_eq!(script.call(a, &format!("SADD s{key} {zone}")), "Integer(1)");
            assert_eq!(script.call(b, &format!("EXPIRE s{key} 1000")), "Integer(1)");
            assert_eq!(script.call(b, &format!("DEL s{key}")), "Integer(1)");
        }
        script.run(6_000);
        assert!(script.call(a, "INCR id0").starts_with("NOQUORUM"));
        draw_ids(&mut script, (a + 1) % 3);
        script.run(10_000);
    }
    draw_ids(&mut script, 0);
    ZONES[0].into_iter().for_each(|host| script.kill(host));
    script.run(1_000);
    draw_ids(&mut script, 1);
}
