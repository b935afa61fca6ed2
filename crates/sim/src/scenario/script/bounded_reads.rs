//! P8 when a follower's time moves.

use trefoil_clock::defect::{Defect, plant};

use super::Script;
use crate::rng::Rng;
use crate::scenario::Topology;
use crate::scenario::nemesis::set_clock;
use crate::scenario::plan::Plan;
use crate::scenario::variants::ClockSteps;
use crate::world::{MS, words};

/// Reads a key 110 ms after it was overwritten, from a follower that is cut off.
fn read_after_a_step_back(defect: Option<Defect>) -> String {
    let mut rng = Rng::new(1);
    let plan = Plan {
        nodes: 3,
        shard_size: 3,
        far_from: 3,
        witness: None,
        discovers: false,
        drifts_most: false,
        restart_after: MS,
        clock_steps: Some(ClockSteps::Distinct),
        ..Plan::draw(Topology::Managed, &mut rng)
    };
    let mut script = Script::of(plan, rng);
    plant(defect);
    let follower = script.followers().1;
    set_clock(&mut script.cluster, follower, 190);
    assert_eq!(script.call(0, "SET key old"), "OK");
    script.run(500);
    let mut connection = script.send(follower, "CONSISTENCY BOUNDED 50");
    connection.send(&[words("GET key")]);
    assert_eq!([(); 2].map(|()| script.reply(1_000, &mut connection)), ["OK", "old"]);
    script.run(5);
    script.isolate(follower, 500);
    set_clock(&mut script.cluster, follower, 0);
    assert_eq!(script.call(0, "SET key new"), "OK");
    script.run(110);
    connection.send(&[words("GET key")]);
    script.reply(5_000, &mut connection)
}

#[test]
fn a_time_that_moves_back_does_not_extend_the_bound() {
    assert_eq!(read_after_a_step_back(Some(Defect::StalenessNotShifted)), "old");
    assert_eq!(read_after_a_step_back(None), "new");
}
