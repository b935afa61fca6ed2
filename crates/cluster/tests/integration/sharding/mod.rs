//! A deterministic simulation of a sharded cluster under faults.
//!
//! Every node runs the real control plane and routing table. Replication and the migration threads
//! are models. `TREFOIL_SHARDING_SEEDS` sets the number of runs, and `TREFOIL_SHARDING_SEED` traces one.

mod checker;
mod migration;
mod replica;
mod roles;
mod scale;
mod scenario;
mod world;

use checker::{Coverage, INCOMPLETE_READ, LOST_WRITE, TWO_OWNERS};
use migration::Defect;

const SEEDS: u64 = 32;
/// A planted defect has to be caught within this many runs.
const DEFECT_SEEDS: u64 = 100;

#[expect(clippy::disallowed_methods, reason = "the environment sets the size of the test")]
fn setting(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")))
}

#[test]
fn migrations_keep_one_owner_and_all_writes_under_faults() {
    let one = setting("TREFOIL_SHARDING_SEED").map(|seed| seed..seed + 1);
    let seeds = one.unwrap_or(0..setting("TREFOIL_SHARDING_SEEDS").unwrap_or(SEEDS));
    let (mut coverage, mut failures) = (Coverage::new(), Vec::new());
    for seed in seeds.clone() {
        match std::panic::catch_unwind(|| scenario::run(seed, None)) {
            Ok(Ok(run)) => run.iter().for_each(|(it, n)| *coverage.entry(*it).or_default() += n),
            Ok(Err(violation)) => failures.push(format!("seed {seed}: {violation}")),
            Err(_) => failures.push(format!("seed {seed}: panicked")),
        }
    }
    println!("{coverage:?}");
    assert!(failures.is_empty(), "replay with TREFOIL_SHARDING_SEED:\n{}", failures.join("\n"));
    if seeds.end - seeds.start >= SEEDS {
        for case in checker::CASES {
            assert!(coverage.contains_key(&case), "no run had a case of {case:?}");
        }
    }
}

#[test]
fn a_seed_determines_the_run() {
    assert_eq!(scenario::run(3, None), scenario::run(3, None));
}

fn assert_caught(defect: Defect, invariant: &str) {
    let violation = |seed| Some((seed, scenario::run(seed, Some(defect)).err()?));
    let found = (0..DEFECT_SEEDS).filter_map(violation).find(|(_, it)| it.starts_with(invariant));
    let (seed, violation) = found.unwrap_or_else(|| panic!("no run reports that {invariant}"));
    println!("{defect:?}: seed {seed}: {violation}");
}

#[test]
fn a_source_that_unfreezes_on_a_timeout_is_caught() {
    assert_caught(Defect::UnfreezeOnTimeout, LOST_WRITE);
}

#[test]
fn a_target_that_serves_before_the_commit_is_caught() {
    assert_caught(Defect::ServeWhenSealed, LOST_WRITE);
}

#[test]
fn a_source_that_does_not_freeze_is_caught() {
    assert_caught(Defect::NoFreeze, LOST_WRITE);
}

#[test]
fn a_seal_that_does_not_wait_for_followers_is_caught() {
    assert_caught(Defect::SealUnreplicated, LOST_WRITE);
}

#[test]
fn a_new_leader_with_a_stale_slot_map_is_caught() {
    assert_caught(Defect::StaleSlotMap, TWO_OWNERS);
}

#[test]
fn a_follower_that_ignores_its_holdings_is_caught() {
    assert_caught(Defect::ReadWithoutHoldings, INCOMPLETE_READ);
}
