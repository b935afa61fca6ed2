//! Delays the commands that depend on the feature level while a new node finds out that level.

use trefoil_clock::FeatureLevel;
use trefoil_cluster::feature_level::Outlook;

use super::Router;
use crate::table::Entry;
use crate::worker::Worker;

impl Worker {
    /// Refuses a command of a later level. REPLICAOF can lower the level in the middle of a turn,
    /// so this accepts the one by which the worker has decided not to wait.
    #[inline]
    pub(in crate::worker) fn check_level(&self, entry: &Entry) -> Result<(), String> {
        if !self.executor.lacks_level_of(entry) {
            return Ok(());
        }
        self.replica.feature_level.check(entry.spec.level, &entry.full_name)
    }
}

impl Router<'_> {
    /// Whether a command must be retried, because the level that it needs is about to arrive.
    pub(in crate::worker) fn awaits_level(&mut self, level: FeatureLevel) -> bool {
        if !self.executor.lacks_level(level) || self.executor.is_nested() {
            return false;
        }
        // The level is read last, because its rise is what ends the wait.
        let outlook = self.replica.feature_level.outlook(self.replica.control_plane.lease.now_ms());
        self.executor.refresh_feature_level();
        let waits = match outlook {
            _ if !self.executor.lacks_level(level) => false,
            Outlook::Rising => true,
            Outlook::Unjoined => self.expects_leader(),
            Outlook::Steady => false,
        };
        if waits {
            self.retry_later();
        }
        waits
    }

    /// Whether a node that knows no member yet may be about to reach its leader.
    fn expects_leader(&mut self) -> bool {
        if self.replica.topology().is_managed() {
            return !self.replica.replication.is_leading() && self.may_wait_for_leader();
        }
        // A REPLICAOF follower waits until an attempt to connect fails.
        self.replica.replication.leader().is_some_and(|link| link.trouble.is_none())
    }
}
