//! A run fails if a node panics, reports an internal error or exits unexpectedly.

use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::scenario::{Run, Topology, run};
use crate::world::{Exit, Keep};

#[test]
fn a_caught_panic_fails_a_random_run_of_every_topology() {
    use Topology::{Leaderless, Managed, Manual, Regions, Sharded, Zones};
    for topology in [Manual, Managed, Zones, Sharded, Regions, Leaderless] {
        // Not every run sends HSET.
        let run = |seed| run(topology, seed, Some(Defect::HandlerPanics), Keep::Hash).violation;
        let violation = (1..20).find_map(run).unwrap_or_default();
        let is_detected = violation.starts_with("panic") && violation.contains("planted");
        assert!(is_detected, "{topology:?}: {violation}");
    }
}

#[test]
#[should_panic(expected = "a node has caught a panic")]
fn a_caught_panic_fails_a_script_that_reads_no_reply() {
    let mut script = Script::new(1);
    plant(Some(Defect::HandlerPanics));
    let _connection = script.send(0, "HSET key field value");
    script.run(100);
}

#[test]
#[should_panic(expected = "n0 answers: ERR internal error")]
fn an_internal_error_inside_a_reply_fails_a_script() {
    Script::new(1).call(0, r"EVAL return{1,{err='ERR\32internal\32error'}} 0");
}

/// A cluster in which n1 has begun to shut down without a signal.
fn stopping() -> Script {
    let script = Script::new(1);
    script.cluster.world.machines[1].node().expect("it runs").post.stop_process();
    script
}

#[test]
#[should_panic(expected = "n1 exits unexpectedly")]
fn a_node_that_stops_itself_fails_a_script() {
    stopping().run(5_000);
}

#[test]
fn a_node_that_stops_itself_fails_a_random_run() {
    let mut run = Run::new(stopping().cluster);
    run.run();
    let expected = "exit: n1 fails without a fault: it stopped without SIGTERM";
    assert_eq!(run.cluster.checker.violation(), Some(expected));
}

#[test]
fn a_full_disk_does_not_excuse_another_failure() {
    let mut cluster = Script::new(1).cluster;
    cluster.world.machines[1].plan_disk(|faults| faults.capacity_bytes = Some(0));
    cluster.on_exit(1, &Exit::Failed("a record is malformed".to_owned()));
    assert!(cluster.checker.violation().is_some());
}

#[test]
fn a_log_without_space_is_excused_only_on_a_full_disk_and_never_while_serving() {
    let error = trefoil_log::WriteError::NoSpace { file: "spare.log".to_owned(), bytes: 1 };
    for (capacity, is_serving) in [(Some(0), false), (Some(0), true), (None, false)] {
        let mut cluster = Script::new(1).cluster;
        if !is_serving {
            cluster.kill(1);
        }
        cluster.world.machines[1].plan_disk(|faults| faults.capacity_bytes = capacity);
        cluster.on_exit(1, &Exit::Failed(error.to_string()));
        assert_eq!(cluster.checker.violation().is_none(), capacity.is_some() && !is_serving);
    }
}
