//! Delays automatic failovers that follow each other quickly, so that a flapping node does not keep
//! the cluster in elections. This affects only availability.
//!
//! Every member counts the revocations that it applies, so a new Raft leader has the same history.

use trefoil_clock::{NodeId, SortedMap};

use super::ControllerOptions;
use crate::state::{ResignReason, RevokeReason};

/// A stranded leader is passed over for this long. Its fault does not show while it follows, so it
/// would otherwise get the leadership back at once.
const AVOIDED_MS: u64 = 30_000;
/// That time doubles up to this, unless as much has passed since it last ended.
const AVOIDED_MS_MAX: u64 = 3_600_000;

/// One shard's recent automatic failovers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Damping {
    series: Series,
    /// For each node that was stranded as a leader: until when it is avoided, and for how long.
    avoided: SortedMap<NodeId, (u64, u64)>,
}

/// Failovers that have followed each other quickly.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Series {
    /// When the series began.
    first_ms: u64,
    /// When its last failover began.
    last_ms: u64,
    /// The number of failovers in the series.
    count: usize,
    /// The delay of the next failover, counted from `last_ms`.
    hold_ms: u64,
}

impl Damping {
    /// Records that the epoch of `leader` was revoked.
    pub(crate) fn on_revoked(
        &mut self,
        now_ms: u64,
        leader: NodeId,
        reason: RevokeReason,
        options: &ControllerOptions,
    ) {
        self.series.on_revoked(now_ms, reason, options);
        if reason == RevokeReason::Stranded {
            self.avoided.retain(|_, (until_ms, _)| now_ms < *until_ms + AVOIDED_MS_MAX);
            let (until_ms, for_ms) = self.avoided.entry(leader).or_default();
            *for_ms = (*for_ms * 2).clamp(AVOIDED_MS, AVOIDED_MS_MAX);
            *until_ms = now_ms + *for_ms;
        }
    }

    /// The nodes that were stranded as leaders recently.
    pub(crate) fn stranded(&self, now_ms: u64) -> impl Iterator<Item = NodeId> {
        let current = self.avoided.iter().filter(move |(_, (until_ms, _))| now_ms < *until_ms);
        current.map(|(node, _)| *node)
    }

    /// The time until which the next automatic failover is delayed, if it is.
    pub(crate) fn held_until_ms(&self, now_ms: u64, options: &ControllerOptions) -> Option<u64> {
        self.series.held_until_ms(now_ms, options)
    }
}

impl Series {
    /// Counts a revocation if a crash or a partition caused it.
    fn on_revoked(&mut self, now_ms: u64, reason: RevokeReason, options: &ControllerOptions) {
        let unclean = RevokeReason::Resigned(ResignReason::Unclean);
        if ![RevokeReason::Silent, RevokeReason::Stranded, unclean].contains(&reason) {
            return;
        }
        let since_ms = if self.hold_ms == 0 { self.first_ms } else { self.last_ms + self.hold_ms };
        if self.count == 0 || now_ms.saturating_sub(since_ms) >= options.flap_window_ms {
            *self = Series { first_ms: now_ms, ..Series::default() };
        }
        self.last_ms = now_ms;
        self.count += 1;
        if self.is_flapping(options) {
            self.hold_ms = (self.hold_ms * 2).clamp(options.flap_hold_ms, options.flap_hold_max_ms);
        }
    }

    fn held_until_ms(&self, now_ms: u64, options: &ControllerOptions) -> Option<u64> {
        let until_ms = self.last_ms.saturating_add(self.hold_ms);
        (self.is_flapping(options) && now_ms < until_ms).then_some(until_ms)
    }

    fn is_flapping(&self, options: &ControllerOptions) -> bool {
        options.flaps_free > 0 && self.count >= options.flaps_free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fourth_failover_in_a_minute_waits_and_the_next_ones_longer() {
        let options = ControllerOptions::default();
        let mut damping = Series::default();
        assert_eq!(damping.held_until_ms(0, &options), None);
        for now_ms in [10_000, 20_000] {
            damping.on_revoked(now_ms, RevokeReason::Silent, &options);
            assert_eq!(damping.held_until_ms(now_ms, &options), None);
        }
        let mut now_ms = 30_000;
        for hold_ms in [5_000, 10_000, 20_000, 40_000, 60_000, 60_000] {
            damping.on_revoked(now_ms, RevokeReason::Silent, &options);
            assert_eq!(damping.held_until_ms(now_ms, &options), Some(now_ms + hold_ms));
            now_ms += hold_ms;
            assert_eq!(damping.held_until_ms(now_ms, &options), None);
        }
        now_ms += 60_000;
        damping.on_revoked(now_ms, RevokeReason::Silent, &options);
        assert_eq!(damping.held_until_ms(now_ms, &options), None, "a quiet minute makes up for it");
    }

    #[test]
    fn raising_the_limit_ends_the_delay() {
        let options = ControllerOptions { flaps_free: 1, ..ControllerOptions::default() };
        let mut damping = Series::default();
        damping.on_revoked(10_000, RevokeReason::Silent, &options);
        assert_eq!(damping.held_until_ms(10_000, &options), Some(15_000));
        let higher = ControllerOptions { flaps_free: 2, ..options };
        assert_eq!(damping.held_until_ms(10_000, &higher), None);
        let none = ControllerOptions { flaps_free: 0, ..options };
        for now_ms in 10_000..10_100 {
            damping.on_revoked(now_ms, RevokeReason::Silent, &none);
            assert_eq!(damping.held_until_ms(now_ms, &none), None);
        }
    }

    #[test]
    fn requested_failovers_are_not_counted() {
        let options = ControllerOptions::default();
        let mut damping = Series::default();
        let asked = RevokeReason::Resigned(ResignReason::Asked);
        for reason in [asked, RevokeReason::Forced, asked, asked] {
            damping.on_revoked(5, reason, &options);
        }
        assert_eq!(damping, Series::default());
    }
}
