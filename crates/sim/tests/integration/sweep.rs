//! The size and order of seed sweeps.

use std::ops::Range;

/// How many seeds a sweep runs: `least`, or more if `cargo xtask soak` asks for more.
pub(crate) fn seeds(least: u64) -> u64 {
    let asked = std::env::var("TREFOIL_SIM_SEEDS").map(|text| text.parse().expect("a number"));
    asked.unwrap_or(0).max(least)
}

/// The order in which to look for a planted defect: the seed that last exposed it, then the others.
pub(crate) fn search(known: u64, seeds: Range<u64>) -> impl Iterator<Item = u64> {
    std::iter::once(known).chain(seeds.filter(move |seed| *seed != known))
}
