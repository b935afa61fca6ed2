//! Adaptive group commit for `fsync always`.
//!
//! With two equal groups, clients prepare one while the disk syncs the other. Syncing as soon as a
//! record arrives would alternate between tiny and large groups, so each group waits for the mean
//! size of the last two. The wait is at most half a sync, and at most [`WAIT_MAX`].

use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_millis(1);

/// Sizes of the last groups and the time a sync takes.
#[derive(Default, Debug)]
pub(super) struct GroupCommit {
    last: usize,
    before: usize,
    /// A moving average over about eight syncs.
    sync: Duration,
}

impl GroupCommit {
    /// How many records the next group should have.
    pub(super) fn target(&self) -> usize {
        (self.last + self.before).div_ceil(2)
    }

    /// How long the next group may wait to reach its target size.
    pub(super) fn wait_limit(&self) -> Duration {
        (self.sync / 2).min(WAIT_MAX)
    }

    /// Records that a group of `records` records was synced in `took`.
    pub(super) fn on_synced(&mut self, records: usize, took: Duration) {
        self.before = std::mem::replace(&mut self.last, records);
        self.sync = (self.sync * 7 + took) / 8;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_is_the_mean_of_the_last_two_groups() {
        let mut grouping = GroupCommit::default();
        for records in [3, 47] {
            grouping.on_synced(records, Duration::from_micros(400));
        }
        assert_eq!(grouping.target(), 25);
        assert!(grouping.wait_limit() > Duration::ZERO);
    }

    #[test]
    fn a_single_client_does_not_wait_for_a_group() {
        let mut grouping = GroupCommit::default();
        assert_eq!(grouping.target(), 0);
        for _ in 0..2 {
            grouping.on_synced(1, Duration::from_secs(1));
        }
        assert_eq!(grouping.target(), 1);
        assert!(grouping.wait_limit() <= WAIT_MAX);
    }
}
