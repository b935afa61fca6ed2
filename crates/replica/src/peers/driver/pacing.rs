//! Batches the shipping of records that no reply waits for.
//!
//! Workers write the log in every turn. Waking the peer thread and sending a message each time
//! would cost more than the write, so the peer thread ships the first record at once and then polls
//! for as long as the log keeps moving.

use trefoil_clock::Lsn;
use trefoil_log::Disk;

use super::Peers;

const INTERVAL_MS: u64 = 1;

/// The written and the durable position of the log.
pub(super) type LogEnds = (Lsn, Lsn);

/// Decides when the peer thread looks at the log.
#[derive(Default)]
pub(super) struct Pacing {
    seen: LogEnds,
    /// The next poll, while the log is moving.
    poll_at_ms: Option<u64>,
}

impl Pacing {
    /// Whether to look at the log now, which an urgent caller always does.
    fn poll(&mut self, now_ms: u64, ends: LogEnds, is_urgent: bool) -> bool {
        if !is_urgent && self.poll_at_ms.is_some_and(|at_ms| now_ms < at_ms) {
            return false;
        }
        let has_moved = std::mem::replace(&mut self.seen, ends) != ends;
        self.poll_at_ms = (has_moved && !is_urgent).then_some(now_ms + INTERVAL_MS);
        true
    }

    /// Whether a poll is scheduled, so that progress of the log needs no wakeup.
    pub(super) fn is_polling(&self) -> bool {
        self.poll_at_ms.is_some()
    }

    /// When to poll next. The log may have moved after the last poll and before wakeups resumed.
    pub(super) fn deadline(&self, now_ms: u64, ends: LogEnds) -> Option<u64> {
        self.poll_at_ms.or((ends != self.seen).then_some(now_ms))
    }
}

impl<D: Disk> Peers<D> {
    pub(super) fn log_ends(&self) -> LogEnds {
        (self.replica.log.appended(), self.replica.log.durable())
    }

    /// Reports the log's progress to the state machine, unless that can wait for the next poll.
    pub(super) fn report_log_progress_when_due(&mut self) {
        let is_paced =
            !self.replica.log.is_urgent() && self.change.is_none() && !self.inbound.is_empty();
        if self.pacing.poll(self.now_ms, self.log_ends(), !is_paced) {
            self.report_log_progress();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(written: u64) -> LogEnds {
        (Lsn(written), Lsn::ZERO)
    }

    #[test]
    fn a_moving_log_is_shipped_once_per_interval() {
        let mut pacing = Pacing::default();
        assert!(pacing.poll(5, ends(1), false), "the first record leaves at once");
        assert!(pacing.is_polling() && !pacing.poll(5, ends(2), false));
        assert_eq!(pacing.deadline(5, ends(2)), Some(6));
        assert!(pacing.poll(6, ends(2), false) && pacing.is_polling());
        assert!(pacing.poll(7, ends(2), false) && !pacing.is_polling());
        assert_eq!(pacing.deadline(7, ends(2)), None);
        assert_eq!(pacing.deadline(7, ends(3)), Some(7), "written before wakeups resumed");
    }

    #[test]
    fn awaited_records_are_not_delayed() {
        let mut pacing = Pacing::default();
        assert!(pacing.poll(5, ends(1), false));
        assert!(pacing.poll(5, ends(2), true) && !pacing.is_polling());
    }
}
