//! The time axis that the histories of lag and of load share.

/// The resolution of a history. Step N starts at N times this Unix time.
pub const STEP_MS: u64 = 5_000;
/// The steps in an hour.
pub(crate) const STEPS: usize = 720;
