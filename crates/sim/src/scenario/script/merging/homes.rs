//! P24: the moments of a move at which two regions could serve the same key.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::ShardId;
use trefoil_clock::defect::Defect;
use trefoil_replica::health::Cause;
use trefoil_replica::health::problems::problems;

use super::{Script, assert_detected};
use crate::rng::Rng;
use crate::scenario::homes::{Call, Client, FORCED, OUTER, inactive_rule};
use crate::scenario::plan::Plan;
use crate::world::{Host, MS, NEVER, Thread, words};

const BOTH_WAYS: [(Host, Host); 2] = [(0, 1), (1, 0)];

fn two_regions() -> Script {
    Script::with_homes(2, true)
}

impl Script {
    /// Regions of one node, of which `r0` is the home of both prefixes.
    fn with_homes(regions: usize, syncs_always: bool) -> Script {
        Script::with_homes_of(regions, 1, syncs_always)
    }

    fn with_homes_of(regions: usize, nodes: usize, syncs_always: bool) -> Script {
        let mut rng = Rng::new(1);
        let drawn = Plan::draw_homes(regions, nodes, &mut rng);
        let plan =
            Plan { syncs_always, discovers: true, restart_after: MS, scrub_interval_s: 0, ..drawn };
        let mut script = Script::of(plan, rng);
        for prefix in [OUTER, FORCED] {
            assert_eq!(script.call(0, &format!("HOME SET {prefix} r0")), "OK");
        }
        script.wait_for_rules();
        script
    }

    #[track_caller]
    fn wait_for_rules(&mut self) {
        self.wait(20_000, |it| inactive_rule(&it.cluster).is_none());
    }

    fn begin_homed(&mut self, host: Host, prefix: &'static str, call: Call) -> Client {
        let mut client = Client::connect(&mut self.cluster, host, host, true);
        client.send(&mut self.cluster, &[(prefix, call)]);
        client
    }

    /// Waits for the client's replies, and returns the last error among them.
    #[track_caller]
    fn finish_homed(&mut self, mut client: Client) -> Option<String> {
        for _ in 0..20_000 {
            client.poll(&mut self.cluster);
            self.run(1);
            if client.is_idle() {
                return client.error;
            }
        }
        panic!("a call is unanswered: {:#?}", self.logged);
    }

    /// Sends a call to these nodes at once. Each must succeed.
    #[track_caller]
    fn perform_homed(&mut self, hosts: &[Host], prefix: &'static str, call: Call) {
        let clients: Vec<_> = hosts.iter().map(|it| self.begin_homed(*it, prefix, call)).collect();
        for client in clients {
            assert_eq!(self.finish_homed(client), None);
        }
    }
}

#[test]
fn a_pipeline_keeps_its_order_between_a_home_and_a_primary_on_one_node() {
    let mut script = two_regions();
    let mut client = script.send(1, "CONSISTENCY QUORUM");
    client.send(&["SET lock 1 NX", "INCR plain"].map(words));
    assert_eq!([(); 3].map(|()| script.reply(5_000, &mut client)), ["OK", "OK", "Integer(1)"]);
    let ran = script.call(1, "INFO commandstats");
    assert!(ran.contains("cmdstat_incr:") && !ran.contains("cmdstat_set:"), "{ran}");
    client.send(&["SET h:data v", "SET ready 1 NX"].map(words));
    script.wait(5_000, |it| it.has_key(0, "ready"));
    assert!(script.has_key(0, "h:data"));
}

#[test]
fn detects_a_home_that_starts_before_the_last_acceptance() {
    let three_regions = || Script::with_homes(3, true);
    assert_detected(Defect::HomeStartsEarly, "P24", three_regions, |script| {
        script.isolate(0, 700);
        assert_eq!(script.call(1, "HOME SET h: r1"), "OK");
        script.perform_homed(&[0, 1], OUTER, Call::Lock);
    });
}

/// With `fsync always`, a region sends only synced records anyway, so this uses `everysec`.
#[test]
fn detects_an_acceptance_that_a_power_failure_undoes() {
    let form = || Script::with_homes(2, false);
    assert_detected(Defect::HomeAcceptedEarly, "P24", form, |script| {
        assert_eq!(script.call(1, "CONFIG SET leader-wait 20000"), "OK");
        script.run(1_500);
        let world = &mut script.cluster.world;
        let synced = world.machines[0].copy_disk().expect("the disk works");
        world.machines[0].syncs_hang_until = world.now + 300 * MS;
        assert_eq!(script.call(1, "HOME SET h: r1"), "OK");
        script.run(200);
        script.cluster.power_off(0);
        script.cluster.world.machines[0].disk = synced;
        // The home serves by its stored rules once it has given up on the other region.
        script.block(&BOTH_WAYS, 7_000);
        script.run(6_500);
        script.perform_homed(&[0, 1], OUTER, Call::Lock);
    });
}

impl Script {
    /// Moves the keys from `r0`, which is away, and takes the lock and the only job. `r1` has all
    /// earlier writes, so the checker excuses nothing.
    fn take_over_by_force(&mut self, host: Host) {
        self.run(6_000);
        assert_eq!(self.call(host, "HOME SET f: r1 WITHOUT r0"), "OK");
        self.perform_homed(&[host], FORCED, Call::Lock);
        self.perform_homed(&[host], FORCED, Call::Pop);
    }

    fn push_a_job(&mut self) {
        self.perform_homed(&[0], FORCED, Call::Push);
        self.run(1_000);
    }

    /// Asks `host` for the lock and a job, while the other region's log is still on its way.
    fn race_the_other_region(&mut self, host: Host) {
        let clients = [Call::Lock, Call::Pop].map(|call| self.begin_homed(host, FORCED, call));
        for client in clients {
            assert_eq!(self.finish_homed(client), None);
        }
    }

    fn restart_home(&mut self) {
        self.start(0);
        self.wait(1_000, |it| it.cluster.world.machines[0].is_serving());
    }

    fn is_unconfirmed(&self, host: Host) -> bool {
        let node = self.cluster.world.machines[host].node().expect("it runs");
        problems(&node.replica, 0).iter().any(|it| it.cause == Cause::HomesUnconfirmed)
    }
}

#[test]
fn detects_a_home_that_serves_after_a_power_failure_without_asking() {
    assert_detected(Defect::HomeServesUnconfirmed, "P24", two_regions, |script| {
        script.push_a_job();
        script.cluster.power_off(0);
        script.cluster.start_at[0] = NEVER;
        script.take_over_by_force(1);
        script.block(&BOTH_WAYS, 1_000);
        script.restart_home();
        script.race_the_other_region(0);
    });
}

#[test]
fn detects_a_home_that_serves_after_a_freeze_without_asking() {
    assert_detected(Defect::HomeServesUnconfirmed, "P24", two_regions, |script| {
        script.push_a_job();
        script.pause(0, 9_000);
        script.block(&BOTH_WAYS, 10_000);
        script.take_over_by_force(1);
        script.race_the_other_region(0);
    });
}

#[test]
fn detects_a_new_leader_that_serves_without_asking() {
    let form = || Script::with_homes_of(2, 3, true);
    assert_detected(Defect::HomeServesUnconfirmed, "P24", form, |script| {
        let leader_of = |it: &Script, region| it.cluster.leader_of(ShardId(region));
        let [former, other] = [0, 1].map(|it| leader_of(script, it).expect("it has a leader"));
        let routes = (0..3).flat_map(|a| (3..6).flat_map(move |b| [(a, b), (b, a)]));
        let routes = Vec::from_iter(routes);
        script.push_a_job();
        script.block(&routes, 60_000);
        script.take_over_by_force(other);
        script.kill(former);
        script.wait(20_000, |it| leader_of(it, 0).is_some());
        script.block(&routes, 1_000);
        script.race_the_other_region(leader_of(script, 0).expect("it has a leader"));
        script.start(former);
    });
}

#[test]
fn a_planned_failover_does_not_wait_for_a_silent_region_unless_its_leader_did() {
    let mut script = Script::with_homes_of(2, 3, true);
    let leader = |it: &Script| it.cluster.leader_of(ShardId(0));
    let hand_over = |script: &mut Script| {
        let former = leader(script).expect("it has a leader");
        script.send(former, "FAILOVER NOW");
        script.wait(1_000, |it| leader(it).is_some_and(|it| it != former));
        script.send(leader(script).expect("it has a leader"), "INCR h:count")
    };
    let routes = Vec::from_iter((0..3).flat_map(|a| (3..6).flat_map(move |b| [(a, b), (b, a)])));
    script.block(&routes, 120_000);
    script.run(6_000);
    let mut client = hand_over(&mut script);
    assert_eq!(script.reply(500, &mut client), "Integer(1)");

    script.run(3_000);
    let crashed = leader(&script).expect("it has a leader");
    script.kill(crashed);
    script.wait(20_000, |it| leader(it).is_some());
    script.start(crashed);
    script.run(1_000);
    let mut client = hand_over(&mut script);
    script.run(1_000);
    assert!(matches!(client.receive(), Ok(None)), "its predecessor was still waiting");
    let successor = leader(&script).expect("it has a leader");
    script.wait_for_log(20_000, successor, "acts as a home without a response");

    script.run(1_000);
    let mut client = hand_over(&mut script);
    assert!(script.reply(500, &mut client).starts_with("Integer"));
    script.run(2_000);
    assert!(script.is_unconfirmed(leader(&script).expect("it has a leader")));
}

#[test]
fn a_home_that_reaches_no_region_serves_after_a_wait_and_says_so() {
    let mut script = two_regions();
    assert_eq!(script.call(0, "SET h:served 1"), "OK");
    script.kill(1);
    script.kill(0);
    script.restart_home();
    assert_eq!(script.call(0, "SET plain 1"), "OK");
    assert_eq!(script.call(0, "CONFIG SET leader-wait 0"), "OK");
    for line in ["INCR h:count", "INCR plain"] {
        let refusal = script.call(0, line);
        assert!(refusal.starts_with("MASTERDOWN the key's home has been away"), "{refusal}");
    }
    script.wait_for_log(10_000, 0, "acts as a home without a response from \"r1\"");
    assert_eq!(script.call(0, "INCR h:count"), "Integer(1)");
    assert!(script.is_unconfirmed(0));
    script.start(1);
    script.wait_for_log(10_000, 0, "all other regions have responded");
    assert!(!script.is_unconfirmed(0));
    script.run(10_000);
    assert!(!script.has_logged(0, "did not run"), "an idle process is not frozen");
}

/// The new home gets a renewal after the old deadline, and starts before P18 could restore the key.
#[test]
fn detects_an_expiry_outside_the_home() {
    assert_detected(Defect::ExpiryOutsideHome, "P24", two_regions, |script| {
        script.perform_homed(&[0], OUTER, Call::Lock);
        assert_eq!(script.call(0, "PEXPIRE h:lock 300"), "Integer(1)");
        script.run(100);
        script.block(&[(0, 1)], 800);
        script.block(&[(1, 0)], 1_500);
        assert_eq!(script.call(0, "PERSIST h:lock"), "Integer(1)");
        assert_eq!(script.call(0, "HOME SET h: r1"), "OK");
        script.run(900);
        script.perform_homed(&[1], OUTER, Call::Lock);
    });
}

#[test]
fn regions_converge_after_a_forced_move() {
    let mut script = two_regions();
    script.isolate(0, 15_000);
    script.run(6_000);
    assert!(script.call(1, "HOME SET f: r1").starts_with("TRYAGAIN"));
    script.cluster.checker.homed.forced.insert(FORCED);
    assert_eq!(script.call(1, "HOME SET f: r1 WITHOUT r0"), "OK");
    for call in [Call::Lock, Call::Increment, Call::Push] {
        script.perform_homed(&[0, 1], FORCED, call);
    }
    assert_ne!(script.call(0, "GET f:lock"), script.call(1, "GET f:lock"));
    let unforced = script.begin_homed(1, OUTER, Call::Lock);
    assert!(script.finish_homed(unforced).is_some_and(|error| error.contains("MASTERDOWN")));
    script.wait_for_rules();
    script.perform_homed(&[0, 1], OUTER, Call::Lock);
    script.check_merges();
    assert_eq!(script.call(0, "HOME OF f:count"), "r1");
    assert_eq!(script.call(0, "INCR f:count"), "Integer(3)");
    assert_eq!(script.call(0, "LLEN f:queue"), "Integer(2)");
}

#[test]
fn a_home_of_one_node_keeps_a_lost_reply_through_snapshots() {
    let mut script = two_regions();
    assert_eq!(script.call(0, "CONFIG SET max-retained-log 16mb"), "OK");
    script.run(200);
    let mut client = script.send(1, "INCR h:count");
    assert_eq!(script.reply(1_000, &mut client), "Integer(1)");
    script.block(&[(0, 1)], 100);
    client.send(&[words("INCR h:count")]);
    script.run(50);
    script.stall(1, &Thread::WORKERS, 8_000);
    (0..100).for_each(|_| _ = script.cluster.world.network.lock().reset_any());
    script.run(1_000);
    script.cover_log(&[0], 1_000);
    assert_eq!(script.reply(10_000, &mut client), "Integer(2)");
    let node = script.cluster.world.machines[1].node().expect("it runs");
    assert_eq!(node.replica.replication.recovered.load(Relaxed), 1);
}

#[test]
fn a_new_home_gets_its_rule_and_the_last_writes_by_state_transfer() {
    // A region keeps its log for its most advanced peer, so this needs a third one.
    let mut script = Script::with_homes(3, true);
    let calls = [Call::Increment, Call::Lock, Call::Push, Call::IncrementPair];
    script.isolate(1, 500);
    calls.into_iter().for_each(|call| script.perform_homed(&[0], OUTER, call));
    assert_eq!(script.call(0, "HOME SET h: r1"), "OK");
    script.kill(1);
    (0..2).for_each(|_| script.cover_log(&[0, 2], 1_000));
    script.start(1);
    script.wait(1_000, |it| it.cluster.world.machines[1].is_serving());
    script.perform_homed(&[1], OUTER, Call::Increment);
    script.wait_for_rules();
    calls.into_iter().for_each(|call| script.perform_homed(&[0, 1], OUTER, call));
    script.check_merges();
    let node = script.cluster.world.machines[1].node().expect("it runs");
    let merging = &node.replica.merging;
    assert!(merging.map().others().any(|peer| merging.link(peer).states > 0));
}
