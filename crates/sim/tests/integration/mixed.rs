//! P17 and P24 beside plain writes. The planted defects have scripts, in
//! `src/scenario/script/merging`.

use trefoil_sim::{Coverage, Keep, run_mixed};

use crate::sweep;

/// Each shape of cluster gets a seed. Further ones run until every kind has occurred.
const SEEDS: u64 = 6;
const FURTHER_SEEDS_MAX: u64 = 60;

/// What the runs must have included.
const KINDS: &[&str] = &[
    "mixed: keys with a plain write beside an ordered one",
    "mixed: increments",
    "mixed: appends",
    "mixed: scripts",
    "mixed: SETNX",
    "mixed: WATCH",
    "mixed: updates under a lock",
    "mixed: updates under a lock with local_quorum",
    "mixed: leases renewed",
    "mixed: moves of the default home",
    "mixed: on the leader of the home",
    "mixed: through a follower of the home",
    "mixed: through a proxy of the home",
    "mixed: through a leader elsewhere",
    "mixed: through a follower elsewhere",
    "mixed: through a proxy elsewhere",
    "revocations of silent leaders",
    "regions cut off",
];

#[test]
fn ordered_commands_are_serializable_with_plain_writes() {
    let (mut coverage, least) = (Coverage::default(), sweep::seeds(SEEDS));
    let missing = |coverage: &Coverage| KINDS.iter().find(|kind| coverage.count(kind) == 0);
    for seed in 1..=least + FURTHER_SEEDS_MAX {
        let outcome = run_mixed(seed, None, Keep::Hash);
        assert_eq!(outcome.violation, None, "mixed, seed {seed}");
        coverage.add(&outcome.coverage);
        if seed >= least && missing(&coverage).is_none() {
            return println!("mixed, {seed} seeds:\n{coverage}");
        }
    }
    panic!("no run had {:?}:\n{coverage}", missing(&coverage));
}
