//! The size of seed sweeps.

/// How many seeds a sweep runs: `least`, or more if `cargo xtask soak` asks for more.
pub(crate) fn seeds(least: u64) -> u64 {
    let asked = std::env::var("TREFOIL_SIM_SEEDS").map(|text| text.parse().expect("a number"));
    asked.unwrap_or(0).max(least)
}
