//! The events that docs/clocks.md describes, on regions that run the timekeeper.

use trefoil_clock::defect::Defect;

use super::{ALONE, Script, assert_detected, plan};
use crate::invariants::{Act, alerts};
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::nemesis::set_clock;
use crate::scenario::plan::Plan;
use crate::scenario::variants::{ClockSteps, Merges};
use crate::world::{Host, MS, START_MS};

const KEY: &str = "m:{key}";
const HOUR_MS: i64 = 3_600_000;

fn regions(count: usize) -> Script {
    let plan = plan(Topology::Regions, count, Merges::default());
    Script::of(Plan { clock_steps: Some(ClockSteps::Distinct), ..plan }, Rng::new(1))
}

fn set_all_clocks(script: &mut Script, error_ms: i64) {
    if error_ms != 0 {
        script.cluster.checker.times.shared_error_ms = error_ms;
    }
    script.cluster.world.hosts().for_each(|host| set_clock(&mut script.cluster, host, error_ms));
}

#[track_caller]
fn assert_time(script: &Script, host: Host, error_ms: i64, state: &str) {
    let machine = &script.cluster.world.machines[host];
    let status = machine.node().expect("it runs").replica.clock_status();
    let found_ms = machine.clock.error_ms(script.cluster.world.now);
    assert!(found_ms.abs_diff(error_ms) < 200, "n{host} is off by {found_ms} ms: {status:?}");
    assert_eq!(status.state.name(), state, "n{host}");
}

#[test]
fn detects_a_time_that_follows_a_step_on_some_nodes() {
    assert_detected(
        Defect::ClockStepFollowed,
        "time",
        || regions(3),
        |script| {
            [0, 1].into_iter().for_each(|host| set_clock(&mut script.cluster, host, HOUR_MS));
            script.run(8_000);
            script.kill(0);
            script.isolate(0, 2_000);
            script.start(0);
            script.run(1_000);
            assert_time(script, 0, 0, "system-clock-off");
            script.perform(0, ALONE, KEY, Act::Count);
            script.run(3_000);
            let alerts = alerts(&script.cluster.world, 2);
            assert_eq!(alerts.iter().filter(|it| it.text.contains("is ignored")).count(), 2);
        },
    );
}

#[test]
fn detects_timestamps_that_are_not_paced_after_a_step_of_all_clocks() {
    assert_detected(
        Defect::StampsNotPaced,
        "convergence",
        || regions(3),
        |script| {
            set_all_clocks(script, HOUR_MS);
            script.run(4_500);
            assert_time(script, 0, 0, "system-clock-off");
            script.run(2_500);
            (0..3).for_each(|host| assert_time(script, host, HOUR_MS, "ok"));
            script.perform(0, ALONE, KEY, Act::Set);
            set_all_clocks(script, 0);
            script.run(10_000);
            (0..3).for_each(|host| assert_time(script, host, 0, "ok"));
            script.perform(1, ALONE, KEY, Act::Set);
        },
    );
}

#[test]
fn a_step_of_more_than_a_day_needs_an_operator_on_one_node() {
    let (script, error_ms) = (&mut regions(3), 48 * HOUR_MS);
    set_all_clocks(script, error_ms);
    script.run(10_000);
    assert_time(script, 0, 0, "system-clock-off");
    script.kill(2);
    let now_s = script.cluster.world.now / MS / 1_000 + START_MS / 1_000;
    let accept = |seconds: u64| format!("REPLICATION ACCEPT-CLOCK {seconds}");
    assert!(script.call(0, &accept(now_s)).contains("more than 60 seconds"));
    assert_eq!(script.call(0, &accept(now_s + 48 * 3_600)), "OK");
    script.run(1_000);
    script.kill(1);
    [1, 2].into_iter().for_each(|host| script.start(host));
    script.run(2_000);
    (0..3).for_each(|host| assert_time(script, host, error_ms, "ok"));
    script.perform(2, ALONE, KEY, Act::Count);
    script.check_merges();
}

#[test]
fn detects_an_unchecked_node_that_deletes_keys() {
    assert_detected(
        Defect::ExpiryNotHeld,
        "time",
        || regions(2),
        |script| {
            script.perform(0, ALONE, KEY, Act::Create { deadline_ms: START_MS + HOUR_MS as u64 });
            script.run(2_000);
            set_clock(&mut script.cluster, 1, 2 * HOUR_MS);
            script.cluster.power_off(1);
            script.isolate(1, 4_000);
            script.run(1_000);
            assert!(
                !script.cluster.world.machines[1].is_serving(),
                "it waits for its peer's clock"
            );
            script.run(1_500);
            assert_time(script, 1, 2 * HOUR_MS, "unchecked");
            assert_eq!(script.call(1, &format!("EXISTS {KEY}")), "Integer(0)");
            script.perform(1, ALONE, "m:{other}", Act::Count);
            let deadline_ms = START_MS + HOUR_MS as u64;
            script.perform(1, ALONE, "m:{new}", Act::Create { deadline_ms });
            script.run(3_000);
            assert_time(script, 1, 0, "system-clock-off");
        },
    );
}
