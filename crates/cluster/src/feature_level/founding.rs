//! Decides whether a new multi-leader or leaderless node belongs to a new cluster.
//!
//! Such a cluster starts at its nodes' level without waiting for every member, because the level
//! decides how ordinary writes expire and fail over. A member that has not started yet must then
//! run this release or a later one.

use trefoil_clock::SortedSet;

use super::{Holdout, Report};

/// What a new node has learned from polling the other members.
#[derive(Default, Debug)]
pub struct Founding {
    /// The peer addresses whose first poll has ended.
    polled: SortedSet<String>,
    has_met_cluster: bool,
}

impl Founding {
    /// Records the end of a poll, with the report if the member answered.
    pub fn on_poll(&mut self, address: &str, report: Option<&Report>) {
        self.polled.insert(address.to_owned());
        self.has_met_cluster |= report.is_some_and(|report| !report.is_new);
    }

    /// Whether the first poll of each of these peer addresses has ended.
    #[must_use]
    pub fn has_polled(&self, addresses: &[String]) -> bool {
        addresses.iter().all(|address| self.polled.contains(address))
    }

    /// Records that a node of this node's own region runs an older release.
    pub fn on_older_seed(&mut self) {
        self.has_met_cluster = true;
    }

    /// Whether every member that has ever answered was new too.
    #[must_use]
    pub fn is_new(&self) -> bool {
        !self.has_met_cluster
    }

    /// Whether the node may put its own level in force, given the members' peer addresses and the
    /// members that are not known to support that level.
    #[must_use]
    pub fn is_due(&self, addresses: &[String], holdouts: &[Holdout]) -> bool {
        self.is_new()
            && !addresses.is_empty()
            && self.has_polled(addresses)
            && !holdouts.iter().any(Holdout::is_older)
    }
}
