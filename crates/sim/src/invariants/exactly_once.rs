//! P19: a forwarded write ends in `-UNKNOWN` only within the guarantee's limits. [`super::honest_errors`] checks that
//! none runs twice.

use super::Checker;
use crate::world::{Host, Micros, SECOND};

/// The default `leader-wait`, less the drift of a clock.
const LEADER_WAIT: Micros = 4_800_000;
/// How long an open stream may take to be recorded after the feature level has risen.
const FIRST_MARK: Micros = 2 * SECOND;
/// How long a node's time may run fast after its system clock was stepped.
const CLOCK_SETTLES: Micros = 10 * SECOND;

impl Checker {
    /// Checks the error for a write that has waited from `sent_at` until `now`.
    pub(crate) fn check_unknown(
        &mut self,
        host: Host,
        (sent_at, now): (Micros, Micros),
        error: &str,
    ) {
        let promises = &self.promises;
        if !error.contains("forwarded command") || !promises.is_managed || promises.has_quorums {
            return;
        }
        let has_stepped = promises.clock_stepped_at.is_some_and(|at| now < at + CLOCK_SETTLES);
        let is_excused = (error.contains("leader-wait")
            && (now >= sent_at + LEADER_WAIT || has_stepped))
            || sent_at < promises.below_level_at + FIRST_MARK
            || error.contains("left the log")
            || error.contains("not in the log")
            || (error.contains("another region or shard")
                && (promises.is_merging || promises.is_sharded)
                && !promises.is_always_strict)
            || (error.contains("another cluster") && promises.is_forced);
        if !is_excused {
            self.fail("P19", format!("n{host} answers: {error}"));
        }
    }
}
