//! P10 to P14, P18 and P20 over many short runs of the merge workload. The planted defects have
//! scripts, in `src/scenario/script/merging`.

use trefoil_clock::defect::Defect;
use trefoil_sim::{Coverage, Keep, run_merges};

use crate::sweep;

const SEEDS: u64 = 150;

/// What the runs of each mode must have included, more than once.
const KINDS: &[&str] = &[
    "merged writes: checked",
    "renewals: checked",
    "rate limiters: checked",
    "document edits: checked",
    "merges: values chosen by timestamp",
    "merges: values chosen by a handler",
    "merges: quorum operations on the register",
    "merges: reads under a lease",
    "merges: edits concurrent with a delete",
    "merges: samples after a repeated state transfer",
    "members added",
    "members added to a static list",
    "kill -9",
    "power failures",
    "partitions",
    "disks lost",
    "snapshots",
];

/// Runs every second seed, from `first`.
fn check_seeds(first: u64, kinds: &[&str]) {
    let mut coverage = Coverage::default();
    for seed in (first..=sweep::seeds(SEEDS)).step_by(2) {
        let outcome = run_merges(seed, None, Keep::Hash);
        assert_eq!(outcome.violation, None, "merges, seed {seed}");
        coverage.add(&outcome.coverage);
    }
    let rare = Vec::from_iter(KINDS.iter().chain(kinds).filter(|kind| coverage.count(kind) < 2));
    assert!(rare.is_empty(), "too few runs had {rare:?}:\n{coverage}");
}

#[test]
fn regions_converge_and_lose_nothing() {
    check_seeds(2, &[]);
}

#[test]
fn leaderless_nodes_converge_and_lose_nothing() {
    check_seeds(1, &["merges: samples with hints", "merges: samples with a moving shard"]);
}

#[test]
fn short_runs_detect_defects_of_the_merge() {
    for defect in [Defect::IncrementsCountedTwice, Defect::ObservesAll] {
        let is_detected = |seed| run_merges(seed, Some(defect), Keep::Hash).violation.is_some();
        assert!((1..=SEEDS).any(is_detected), "no seed detects {defect:?}");
    }
}

/// Only leaderless nodes with `n` and several workers have lanes, so this also shows that they run.
#[test]
fn short_runs_detect_a_defect_of_the_merge_lanes() {
    let defect = Some(Defect::LaneDropsWaitingRecord);
    let is_detected = |seed| run_merges(seed, defect, Keep::Hash).violation.is_some();
    assert!((1..=SEEDS).step_by(2).any(is_detected), "no seed detects {defect:?}");
}
