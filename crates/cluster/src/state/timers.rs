//! The replicated `failover-timeout`, and the timers that follow from it.
//!
//! Above the default, the lease and the election timers grow in proportion to the timeout. A leader
//! takes its lease length from the state that it has applied, which may be old. The wait after a
//! revocation therefore uses the longest timeout that a leader may still apply (rule 11).

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// The default `failover-timeout`.
pub const FAILOVER_TIMEOUT_MS: u64 = 1_500;
/// The values that an operator can choose.
pub const FAILOVER_TIMEOUTS_MS: RangeInclusive<u64> = 500..=60_000;

/// The cluster's timer policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Timers {
    /// A leader is replaced once a majority of the voters has not heard from it for this long.
    pub timeout_ms: u64,
    /// The longest timeout on which a running lease may be based.
    pub longest_ms: u64,
    /// The number of changes of `timeout_ms`.
    pub changes: u64,
}

impl Default for Timers {
    fn default() -> Timers {
        Timers { timeout_ms: FAILOVER_TIMEOUT_MS, longest_ms: FAILOVER_TIMEOUT_MS, changes: 0 }
    }
}

impl Timers {
    /// Converts a time that suits the default timeout to one that suits the current timeout.
    #[must_use]
    pub fn scale(&self, ms: u64) -> u64 {
        scale(ms, self.timeout_ms)
    }

    /// Like [`Timers::scale`], for the longest timeout that may still be in use.
    #[must_use]
    pub fn scale_longest(&self, ms: u64) -> u64 {
        scale(ms, self.longest_ms)
    }

    pub(super) fn set(&mut self, timeout_ms: u64) {
        self.timeout_ms =
            timeout_ms.clamp(*FAILOVER_TIMEOUTS_MS.start(), *FAILOVER_TIMEOUTS_MS.end());
        self.longest_ms = self.longest_ms.max(self.timeout_ms);
        self.changes += 1;
    }

    /// Records that all leases are based on change number `changes`, unless another has followed.
    pub(super) fn settle(&mut self, changes: u64) {
        if changes == self.changes {
            self.longest_ms = self.timeout_ms;
        }
    }
}

fn scale(ms: u64, timeout_ms: u64) -> u64 {
    ms.saturating_mul(timeout_ms.max(FAILOVER_TIMEOUT_MS)).div_ceil(FAILOVER_TIMEOUT_MS)
}

/// The delays that one node has measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Delays {
    /// On a leader: the round trip to a majority of the voters.
    pub round_trip_ms: u64,
    /// The duration of a sync of the control log.
    pub sync_ms: u64,
}

impl Delays {
    /// The `failover-timeout` that these delays call for, if it is more than the current one.
    ///
    /// The lease should last three and a half round trips, and the shortest election timeout one
    /// round trip and one sync.
    #[must_use]
    pub fn advised_timeout_ms(&self, timers: &Timers) -> Option<u64> {
        let Delays { round_trip_ms, sync_ms } = *self;
        let needed_ms = (15 * round_trip_ms).max(6 * (round_trip_ms + sync_ms));
        let advised_ms = needed_ms.next_multiple_of(1_000).min(*FAILOVER_TIMEOUTS_MS.end());
        (needed_ms > timers.scale(FAILOVER_TIMEOUT_MS)).then_some(advised_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_lease_shrinks_only_when_the_latest_change_has_settled() {
        let mut timers = Timers::default();
        timers.set(6_000);
        assert_eq!((timers.scale(350), timers.scale_longest(350)), (1_400, 1_400));
        timers.set(3_000);
        timers.set(500);
        timers.settle(2);
        assert_eq!((timers.scale(350), timers.scale_longest(350)), (350, 1_400));
        timers.settle(3);
        assert_eq!(timers.scale_longest(350), 350);
    }

    #[test]
    fn the_advised_timeout_fits() {
        let mut timers = Timers::default();
        assert_eq!(Delays { round_trip_ms: 80, sync_ms: 100 }.advised_timeout_ms(&timers), None);
        for delays in [(200, 1), (1, 500), (300, 700)] {
            let delays = Delays { round_trip_ms: delays.0, sync_ms: delays.1 };
            timers.set(delays.advised_timeout_ms(&Timers::default()).expect("too slow"));
            assert_eq!(delays.advised_timeout_ms(&timers), None);
        }
    }
}
