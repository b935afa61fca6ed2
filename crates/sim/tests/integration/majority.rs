//! P24 with majority rules. The planted defects have scripts, in `src/scenario/script/merging`.

use trefoil_sim::{Coverage, Keep, run_majority};

use crate::sweep;

/// Each workload, on regions of one and of three nodes.
const SEEDS: u64 = 4;

#[test]
fn homes_that_a_majority_elects_keep_their_guarantees() {
    let mut coverage = Coverage::default();
    for seed in 1..=sweep::seeds(SEEDS) {
        let outcome = run_majority(seed, None, Keep::Hash);
        assert_eq!(outcome.violation, None, "majority, seed {seed}");
        coverage.add(&outcome.coverage);
    }
    for kind in ["homed operations: checked", "mixed: increments", "majority: elections"] {
        assert!(coverage.count(kind) > 0, "no run had {kind:?}:\n{coverage}");
    }
}
