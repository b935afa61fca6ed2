//! The follower's status accessors and invariant checks.

use trefoil_clock::{ClusterId, EpochTable, Lsn, Position};

use super::{Follower, FollowerState, Stage, Work};

impl Follower {
    /// The follower's current activity.
    #[must_use]
    pub fn state(&self) -> FollowerState {
        match (&self.work, &self.link) {
            (Work::Cutting, _) => FollowerState::Cutting,
            (Work::Installing(_), _) => FollowerState::Installing,
            (Work::None, None) => FollowerState::Detached,
            (Work::None, Some(link)) => match &link.stage {
                Stage::Holding | Stage::Asking => FollowerState::Asking,
                Stage::Streaming => FollowerState::Streaming,
                Stage::Fetching(fetch) => {
                    FollowerState::Fetching { written: fetch.written, bytes: fetch.offer.bytes }
                }
                Stage::GivingTail => FollowerState::GivingTail,
            },
        }
    }

    /// Whether reads may be served: the visible data is committed and has caught up since the last
    /// restart.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.ready
    }

    /// Whether the log has every record that any earlier leader may have committed. True once the
    /// current leader has committed a record of its own epoch and the log reaches its commit
    /// position.
    #[must_use]
    pub fn has_all_committed(&self) -> bool {
        let Some(led) = self.epochs.last() else { return false };
        let leader_commit_at = self.epochs.position(self.leader_commit);
        // The very first epoch inherits no records.
        let is_its_own = leader_commit_at.epoch == led.epoch || led.first_lsn <= Lsn(1);
        // A leader that continues its epoch after a restart has forgotten its commit position.
        let first_end = self.link.as_ref().and_then(|link| link.first_end);
        let has_reached = first_end.is_some_and(|end| self.received >= end.max(self.leader_commit));
        self.is_streaming() && has_reached && is_its_own
    }

    /// The send time of the newest probe whose answer is applied. The visible data is at least this
    /// fresh.
    #[must_use]
    pub fn fresh_at(&self) -> Option<u64> {
        self.probes.fresh_at_ms()
    }

    /// The last record accepted.
    #[must_use]
    pub fn end(&self) -> Position {
        self.end
    }

    /// The epoch table.
    #[must_use]
    pub fn epochs(&self) -> &EpochTable {
        &self.epochs
    }

    /// The cluster id, which changes when the follower adopts another history.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.options.cluster
    }

    /// The last record that may be applied.
    #[must_use]
    pub fn commit(&self) -> Lsn {
        self.commit
    }

    /// The last record that must not be truncated. The driver should persist it periodically.
    #[must_use]
    pub fn safe(&self) -> Lsn {
        self.safe
    }

    /// The last record visible to readers.
    #[must_use]
    pub fn applied(&self) -> Lsn {
        self.applied
    }

    /// The last known end of the leader's log.
    #[must_use]
    pub fn leader_end(&self) -> Lsn {
        self.leader_end.max(self.end.lsn)
    }

    /// Panics if an invariant does not hold; for tests and simulations.
    pub fn validate(&self) {
        let end = self.end.lsn;
        assert_eq!(self.epochs.position(end), self.end, "the log end must match the epoch table");
        assert!(self.commit <= end, "the commit LSN is past the end of the log");
        assert!(self.safe <= end, "the safe LSN is past the end of the log");
        assert!(self.flushed <= self.received, "the flushed LSN is past the received LSN");
        assert!(self.received <= end, "the received LSN is past the end of the log");
        assert!(!self.ready || self.welcomed, "the follower is ready without a welcome");
        let busy = !matches!(self.work, Work::None);
        let streams = self.is_streaming();
        assert!(!(busy && streams), "nothing is taken in while log and store are replaced");
    }
}
