//! P24 over many seeds. The planted defects have scripts, in `src/scenario/script/merging`.

use trefoil_sim::{Coverage, Keep, run_homes};

use crate::sweep;

/// What the runs must have included.
const KINDS: &[&str] = &[
    "homed operations: checked",
    "homes: moves",
    "homes: moves to a new region",
    "homes: concurrent changes of a rule",
    "homes: rules deleted",
    "homes: rules forced",
    "homes: joins",
    "homes: failovers of a home",
    "homes: state transfers after an outage",
    "homes: on the leader of the home",
    "homes: through a follower of the home",
    "homes: through a proxy of the home",
    "homes: through a leader elsewhere",
    "homes: through a follower elsewhere",
    "homes: through a proxy elsewhere",
    "homes: lock commands",
    "homes: jobs from blocking pops",
    "homes: transactions",
    "homes: transactions with WATCH",
    "homes: linearizable reads",
    "homes: refusals",
    "power failures",
    "regions cut off",
];

#[test]
fn homed_keys_are_linearizable_while_homes_move() {
    let (mut coverage, least) = (Coverage::default(), sweep::seeds(5));
    let missing = |coverage: &Coverage| KINDS.iter().find(|kind| coverage.count(kind) == 0);
    for seed in 1..least + 100 {
        let outcome = run_homes(seed, None, Keep::Hash);
        assert_eq!(outcome.violation, None, "seed {seed}");
        coverage.add(&outcome.coverage);
        if seed >= least && missing(&coverage).is_none() {
            return println!("homes, {seed} seeds:\n{coverage}");
        }
    }
    panic!("no run had {:?}:\n{coverage}", missing(&coverage));
}

#[test]
fn a_seed_gives_the_same_run_again() {
    let [first, second] = [(); 2].map(|()| run_homes(1, None, Keep::Text));
    assert_eq!(first.trace, second.trace);
    assert_eq!(first.trace_hash, second.trace_hash);
}
