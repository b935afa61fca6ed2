//! Hedged requests (Dean and Barroso, "The Tail at Scale", 2013).
//!
//! A request normally goes only to the replicas that its quorum needs. If they take longer than
//! usual, requests go to all replicas for a period that doubles with each consecutive timeout.

use std::ops::RangeInclusive;

/// Bounds on how long hedging stays on.
const PERIOD_MS: RangeInclusive<u64> = 8..=1_000;
/// Bounds on the adaptive timeout.
const TIMEOUT_MS: RangeInclusive<u64> = 3..=50;

/// The hedging timer for one sequence of requests with increasing numbers.
#[derive(Default)]
pub(super) struct Hedge {
    /// The request being timed, and when it was sent.
    pending: Option<(u64, u64)>,
    /// A decaying maximum of recent response times.
    slowest_ms: u64,
    until_ms: u64,
    /// The latest hedging period; 0 after an unhedged success.
    period_ms: u64,
}

impl Hedge {
    /// Takes the newest request numbers and returns whether to hedge now.
    pub(super) fn poll(&mut self, sent: u64, answered: u64, now_ms: u64) -> bool {
        if let Some((_, since_ms)) = self.pending.take_if(|(request, _)| *request <= answered) {
            self.slowest_ms = (self.slowest_ms * 15 / 16).max(now_ms.saturating_sub(since_ms));
            if since_ms >= self.until_ms {
                self.period_ms = 0;
            }
        }
        if sent > answered {
            self.pending.get_or_insert((sent, now_ms));
        }
        if self.deadline().is_some_and(|at| now_ms >= at) {
            self.period_ms = (2 * self.period_ms).clamp(*PERIOD_MS.start(), *PERIOD_MS.end());
            self.until_ms = now_ms + self.period_ms;
        }
        now_ms < self.until_ms
    }

    /// Whether hedging has recurred so often that a replica seems to hang.
    pub(super) fn is_persistent(&self, now_ms: u64) -> bool {
        self.period_ms > 2 * *TIMEOUT_MS.end() && now_ms < self.until_ms + self.period_ms
    }

    /// When to poll again if no response arrives.
    pub(super) fn deadline(&self) -> Option<u64> {
        let timeout_ms = (2 * self.slowest_ms).clamp(*TIMEOUT_MS.start(), *TIMEOUT_MS.end());
        self.pending.map(|(_, since_ms)| (since_ms + timeout_ms).max(self.until_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_starts_hedging() {
        let mut hedge = Hedge::default();
        assert!(!hedge.poll(1, 0, 100));
        assert_eq!(hedge.deadline(), Some(103));
        assert!(!hedge.poll(2, 1, 102), "it took 2 ms");
        assert_eq!(hedge.deadline(), Some(106));
        assert!(!hedge.poll(2, 1, 105));
        assert!(hedge.poll(2, 1, 106));
        assert_eq!(hedge.deadline(), Some(114), "nothing is to be done until then");
        assert!(hedge.poll(9, 9, 113), "for a while");
        assert!(!hedge.poll(9, 9, 114));
        assert_eq!(hedge.deadline(), None);
    }

    #[test]
    fn the_period_doubles_until_an_unhedged_request_succeeds() {
        let mut hedge = Hedge::default();
        let late = |hedge: &mut Hedge, request: u64| {
            let late_ms = request * 10_000 + 50;
            assert!(!hedge.poll(request, request - 1, late_ms - 50));
            assert!(hedge.poll(request, request - 1, late_ms));
            (late_ms..).take_while(|now_ms| hedge.poll(request, request, *now_ms)).count()
        };
        let periods: Vec<usize> = (1..=9).map(|request| late(&mut hedge, request)).collect();
        assert_eq!(periods, [8, 16, 32, 64, 128, 256, 512, 1_000, 1_000]);
        assert!(hedge.is_persistent(91_100) && !hedge.is_persistent(99_000));
        assert!(!hedge.poll(10, 9, 100_000) && !hedge.poll(10, 10, 100_001));
        assert_eq!(late(&mut hedge, 11), 8);
        assert!(!hedge.is_persistent(110_050));
    }
}
