//! Backoff for forwarded commands that the leader did not execute, as during a failover.

use trefoil_clock::NodeId;

/// The minimum time between attempts on the same leader, in milliseconds.
const PAUSE_MS: u64 = 20;
/// The same after the timeout, for connections that wait through an outage.
const OVERDUE_PAUSE_MS: u64 = 100;
/// The backoff resets after this many milliseconds without a refusal.
const FORGOTTEN_MS: u64 = 1_000;

/// The retry state of one connection. Times are Unix milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RetryBackoff {
    /// The node that did not execute the commands.
    by: NodeId,
    since_ms: u64,
    again_ms: u64,
    /// The timeout has passed.
    pub(super) is_overdue: bool,
}

impl RetryBackoff {
    /// Schedules another retry, or returns `None` after the timeout.
    pub(crate) fn once_more(
        before: Option<RetryBackoff>,
        by: NodeId,
        now_ms: u64,
        timeout_ms: u64,
    ) -> Option<RetryBackoff> {
        Some(RetryBackoff::next(before, by, now_ms, timeout_ms)).filter(|it| !it.is_overdue)
    }

    /// Schedules another retry, even after the timeout.
    pub(crate) fn next(
        before: Option<RetryBackoff>,
        by: NodeId,
        now_ms: u64,
        timeout_ms: u64,
    ) -> RetryBackoff {
        // A clock that steps back must not extend the wait.
        let goes_on =
            |it: &RetryBackoff| it.since_ms <= now_ms && now_ms <= it.again_ms + FORGOTTEN_MS;
        let since_ms = before.filter(goes_on).map_or(now_ms, |it| it.since_ms);
        let is_overdue = now_ms - since_ms >= timeout_ms;
        let again_ms = now_ms + if is_overdue { OVERDUE_PAUSE_MS } else { PAUSE_MS };
        RetryBackoff { by, since_ms, again_ms, is_overdue }
    }

    /// The last retry took this long, which is not idle time.
    pub(crate) fn extend(&mut self, attempt_ms: u64) {
        self.again_ms += attempt_ms;
    }

    /// Whether it is too early to retry on this leader.
    pub(crate) fn holds(&self, leader: NodeId, now_ms: u64) -> bool {
        self.by == leader && now_ms < self.again_ms && self.since_ms <= now_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: NodeId = NodeId(1);
    const SECOND: NodeId = NodeId(2);

    #[test]
    fn the_same_leader_is_retried_after_a_backoff_and_another_one_at_once() {
        let it = RetryBackoff::once_more(None, FIRST, 1_000, 500).expect("it is the first time");
        assert!(it.holds(FIRST, 1_000) && it.holds(FIRST, 1_019));
        assert!(!it.holds(FIRST, 1_020) && !it.holds(SECOND, 1_000));
        assert!(!it.holds(FIRST, 900), "the clock was set back");
    }

    #[test]
    fn the_timeout_spans_all_leaders_and_resets_after_an_idle_period() {
        let first = RetryBackoff::once_more(None, FIRST, 1_000, 500);
        let second = RetryBackoff::once_more(first, SECOND, 1_499, 500);
        assert!(second.is_some());
        assert_eq!(RetryBackoff::once_more(second, FIRST, 1_500, 500), None);
        assert!(RetryBackoff::once_more(second, FIRST, 9_000, 500).is_some());
        assert!(
            RetryBackoff::once_more(second, FIRST, 10, 500).is_some(),
            "the clock was set back"
        );
        assert_eq!(RetryBackoff::once_more(None, FIRST, 1_000, 0), None);
    }
}
