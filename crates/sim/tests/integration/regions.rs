//! Runs the multi-region model over many seeds, and tests that its checkers detect planted defects.

use std::thread;

use trefoil_sim::regions::{Coverage, Defect, run};

use crate::sweep;

#[test]
fn regions_end_with_the_same_and_nothing_is_lost() {
    // This is the longest test, so it uses all cores.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let share = |first: usize| {
        let mut met = Coverage::default();
        for seed in (0..sweep::seeds(150)).skip(first).step_by(cores) {
            met.add(&run(seed, Defect::None).unwrap_or_else(|failure| panic!("{failure}")));
        }
        met
    };
    let mut met = Coverage::default();
    thread::scope(|scope| {
        let shares: Vec<_> = (0..cores).map(|first| scope.spawn(move || share(first))).collect();
        shares.into_iter().for_each(|share| met.add(&share.join().expect("all seeds pass")));
    });
    let Coverage { records, states, crashes, cuts, stuck, snapshots, .. } = met;
    let Coverage { reads, leased, came, lost, parted, renewals, late_edits, .. } = met;
    let often = [records / 100, reads / 10, leased, states, crashes, cuts, 10 * stuck, snapshots];
    let rarest =
        often.into_iter().chain([came, lost, parted, renewals / 10, late_edits / 10]).min();
    assert!(rarest > Some(5), "the runs hardly meet what they are for: {met:?}");
}

/// A seed that exposes a rare defect. The test's output names a new one if it no longer does.
fn known_seed(defect: Defect) -> u64 {
    match defect {
        Defect::HoldsUnheard | Defect::IdentityReused | Defect::ReadsBlindly => 4,
        Defect::CountsOneSet => 82,
        Defect::HoldsInMemory | Defect::Overtakes | Defect::SeesNothing => 3,
        Defect::HintsCount => 7,
        Defect::AnswersUnasked => 146,
        Defect::LeasesUnpromised | Defect::WritesBlindly => 25,
        Defect::MergedUnowed => 21,
        Defect::OriginReused => 15,
        Defect::OrphansKept => 2,
        Defect::ExpiryIsFinal => 6,
        _ => 0,
    }
}

#[test]
fn every_defect_is_found() {
    let find = |defect| {
        let found =
            sweep::search(known_seed(defect), 0..1_000).find_map(|seed| run(seed, defect).err());
        found.inspect(|failure| println!("{defect:?} is found by {failure}"))
    };
    thread::scope(|scope| {
        // Some defects take many seeds to find, so the searches run in parallel.
        let searches = Defect::ALL.map(|defect| (defect, scope.spawn(move || find(defect))));
        for (defect, search) in searches {
            let found = search.join().expect("it does not panic");
            let failure = found.unwrap_or_else(|| panic!("{defect:?} is not found"));
            assert!(!failure.what.starts_with("panicked"), "{defect:?}: {failure}");
        }
    });
}
