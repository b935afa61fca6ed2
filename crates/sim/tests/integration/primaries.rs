//! P17 over short runs in which primaries are deposed while they write.

use trefoil_clock::defect::Defect;
use trefoil_sim::{Coverage, Keep, run_primaries};

use crate::sweep;

/// Each shape of cluster gets one seed. Further ones run until every kind has occurred.
const SEEDS: u64 = 6;
const FURTHER_SEEDS_MAX: u64 = 30;

/// What the runs must have included.
const KINDS: &[&str] = &[
    "transactions: transfers",
    "transactions: locks acquired",
    "transactions: locks released",
    "transactions: false conditions",
    "transactions: quorum reads",
    "transactions: quorum reads of an MSET",
    "transactions: in doubt, without an effect",
    "repeats: requests answered",
    "repeats: replies repeated",
    "runs with skewed clocks",
    "primaries isolated during a write",
    "primaries that cannot send a write",
    "primaries restarted in isolation",
    "primaries killed during a write",
    "primaries killed as the only link",
];

#[test]
fn transactions_are_serializable_through_deposed_primaries() {
    let (mut coverage, least) = (Coverage::default(), sweep::seeds(SEEDS));
    for seed in 1..=least + FURTHER_SEEDS_MAX {
        let outcome = run_primaries(seed, None, Keep::Hash);
        assert_eq!(outcome.violation, None, "primaries, seed {seed}");
        coverage.add(&outcome.coverage);
        if seed >= least && KINDS.iter().all(|kind| coverage.count(kind) > 0) {
            return;
        }
    }
    let missing = Vec::from_iter(KINDS.iter().filter(|kind| coverage.count(kind) == 0));
    panic!("no run had {missing:?}:\n{coverage}");
}

#[test]
fn detects_the_records_of_a_deposed_primary_that_apply_late() {
    let mut missing = vec!["P17: serializability", "has run twice"];
    for seed in 1..=FURTHER_SEEDS_MAX {
        let outcome = run_primaries(seed, Some(Defect::DeposedRecordsApplied), Keep::Hash);
        missing.retain(|text| !outcome.violation.as_ref().is_some_and(|it| it.contains(text)));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run had {missing:?}");
}

#[test]
fn a_transaction_on_several_partitions_is_whole_on_three_nodes() {
    // In the first, the cluster grows. In the others, the primary dies while it is the only link.
    for (seed, defect) in [(11, None), (41, None), (41, Some(Defect::RecordSentInParts))] {
        assert_eq!(
            run_primaries(seed, defect, Keep::Hash).violation,
            None,
            "primaries, seed {seed}"
        );
    }
}
