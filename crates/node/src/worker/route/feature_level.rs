//! Delays the commands that depend on the feature level while a new node finds out that level.

use trefoil_clock::FeatureLevel;
use trefoil_cluster::feature_level::Outlook;
use trefoil_commands::Traits;
use trefoil_wire::Args;

use super::Router;
use crate::table::Entry;
use crate::worker::Worker;

/// Whether a command might need more than the level that the worker last read.
#[inline]
pub(in crate::worker) fn may_lack_level(
    level: FeatureLevel,
    entry: &Entry,
    args: Args<'_>,
) -> bool {
    level < FeatureLevel::CURRENT && level < highest_level(entry, args)
}

impl Worker {
    /// Refuses a command of a later level. REPLICAOF can lower the level in the middle of a turn,
    /// so this accepts the one by which the worker has decided not to wait.
    #[inline]
    pub(in crate::worker) fn check_level(&self, entry: &Entry) -> Result<(), String> {
        if entry.spec.level <= self.executor.feature_level() {
            return Ok(());
        }
        self.replica.feature_level.check(entry.spec.level, &entry.full_name)
    }
}

impl Router<'_> {
    /// Whether a command must be retried, because the level that it may need is about to arrive.
    pub(in crate::worker) fn awaits_level(&mut self, entry: &Entry, args: Args<'_>) -> bool {
        if !may_lack_level(self.executor.feature_level(), entry, args) || self.executor.is_nested()
        {
            return false;
        }
        // The level is read last, because its rise is what ends the wait.
        let outlook = self.replica.feature_level.outlook(self.replica.control_plane.lease.now_ms());
        self.executor.refresh_feature_level();
        let waits = match outlook {
            _ if !may_lack_level(self.executor.feature_level(), entry, args) => false,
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

/// The highest level that a command can ask for, including the checks in its handler.
#[cold]
fn highest_level(entry: &Entry, args: Args<'_>) -> FeatureLevel {
    let has_any = |words: &[&str]| {
        args.iter().any(|arg| words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes())))
    };
    let is_checked_by_handler =
        entry.has(Traits::CHECKS_LEVEL) || has_any(entry.spec.level_options);
    if is_checked_by_handler { FeatureLevel::CURRENT } else { entry.spec.level }
}
