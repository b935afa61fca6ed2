//! The size and order of seed sweeps.

use std::ops::Range;

/// How many seeds a sweep runs: `least`, or more if `cargo xtask soak` asks for more.
pub(crate) fn seeds(least: u64) -> u64 {
    let asked = std::env::var("TREFOIL_SIM_SEEDS").map(|text| text.parse().expect("a number"));
    asked.unwrap_or(0).max(least)
}

/// The order in which to look for a defect or event: the seeds that last had it, then the others.
pub(crate) fn search(known: &[u64], seeds: Range<u64>) -> impl Iterator<Item = u64> {
    known.iter().copied().chain(seeds.filter(move |seed| !known.contains(seed)))
}
