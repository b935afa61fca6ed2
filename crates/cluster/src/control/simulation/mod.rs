//! A deterministic simulation of a few control planes over a model of data replication.
//!
//! The network is faulty, disks lose unsynced writes, and clocks drift. At most one node may hold
//! the lease at a time, and each leader must have all acknowledged records. Planted defects show
//! that each check can fail.
//!
//! A seed determines a run. `TREFOIL_CONTROL_SEEDS=10000` runs more seeds, and
//! `TREFOIL_CONTROL_SEED=7` replays one.

mod checker;
mod defect;
mod faults;
mod machine;
mod replica;
mod rng;
mod scripts;
mod world;

use std::ops::Range;

use defect::Defect;
use world::{Coverage, World};

const SEEDS: u64 = 40;
/// A planted defect has to be caught within this many runs.
const DEFECT_SEEDS: u64 = 400;

fn play(seeds: Range<u64>, defect: Defect) -> Result<Coverage, (u64, String)> {
    let mut total = Coverage::default();
    for seed in seeds {
        let coverage = World::new(seed, defect).run().map_err(|broken| (seed, broken))?;
        total.add(&coverage);
    }
    Ok(total)
}

#[expect(clippy::disallowed_methods, reason = "the environment selects the seeds")]
fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is no number")))
}

#[test]
fn all_runs_are_safe_and_recover() {
    let one = number("TREFOIL_CONTROL_SEED").map(|seed| seed..seed + 1);
    let seeds = one.unwrap_or(0..number("TREFOIL_CONTROL_SEEDS").unwrap_or(SEEDS));
    let is_whole = seeds.end - seeds.start >= SEEDS;
    let coverage = match play(seeds, Defect::None) {
        Ok(coverage) => coverage,
        Err((seed, broken)) => panic!("{broken}; TREFOIL_CONTROL_SEED={seed} plays it again"),
    };
    println!("{coverage:?}");
    if is_whole {
        coverage.check_that_enough_happened();
    }
}

#[test]
fn a_seed_is_a_run() {
    let play = || World::new(11, Defect::None).run().expect("it breaks nothing");
    assert_eq!(play(), play());
}

/// Asserts that a run soon after seed `from` fails with a message that contains `by`.
fn assert_found(defect: Defect, mut from: u64, by: &str) {
    // Another check sometimes catches the defect first.
    loop {
        let found = play(from..from + DEFECT_SEEDS, defect);
        let (seed, broken) = found.expect_err("a defect breaks something");
        println!("{defect:?}: seed {seed}: {broken}");
        if broken.contains(by) {
            return;
        }
        from = seed + 1;
    }
}

#[test]
fn a_grant_that_does_not_wait_for_the_lease_is_found() {
    assert_found(Defect::GrantWithoutWait, 0, checker::TWO_LEASES);
}

#[test]
fn a_lease_that_counts_from_the_answer_is_found() {
    assert_found(Defect::LeaseFromAnswer, 249, checker::TWO_LEASES);
}

#[test]
fn a_report_that_counts_though_the_node_is_not_fenced_is_found() {
    assert_found(Defect::ReportUnfenced, 0, "");
}

#[test]
fn a_revocation_by_the_view_of_one_voter_is_found() {
    assert_found(Defect::OneVotersView, 0, checker::REVOKED_THOUGH_HEARD);
}

#[test]
fn an_electable_set_that_shrinks_before_that_is_agreed_is_found() {
    assert_found(Defect::ElectableUnagreed, 101, checker::LACKS);
}
