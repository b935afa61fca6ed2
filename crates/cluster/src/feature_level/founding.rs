//! Decides whether a new multi-leader or leaderless node belongs to a new cluster.
//!
//! Such a cluster starts at its nodes' level without waiting for every member, because the level
//! decides how ordinary writes expire and fail over. A member that has not started yet must then
//! run this release or a later one.

use trefoil_clock::SortedSet;

use super::{Holdout, Report};

/// Why a poll returned no report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PollFailure {
    /// Nothing answered at the address.
    Silent,
    /// The handshake failed, as it does with a wrong secret.
    Refused,
}

/// What a new node has learned from polling the other members.
#[derive(Default, Debug)]
pub struct Founding {
    /// The peer addresses whose first poll has ended.
    polled: SortedSet<String>,
    /// The peer addresses that have refused a poll, and have not answered one since.
    refusing: SortedSet<String>,
    has_met_cluster: bool,
}

impl Founding {
    /// Records the end of a poll.
    pub fn on_poll(&mut self, address: &str, result: Result<&Report, &PollFailure>) {
        self.polled.insert(address.to_owned());
        match result {
            Ok(report) => {
                self.refusing.remove(address);
                self.has_met_cluster |= !report.is_new;
            }
            Err(PollFailure::Refused) => _ = self.refusing.insert(address.to_owned()),
            Err(PollFailure::Silent) => {}
        }
    }

    /// Whether a member runs but does not let this node ask it. It may run the previous release.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        !self.refusing.is_empty()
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
            && !self.is_refused()
            && !addresses.is_empty()
            && self.has_polled(addresses)
            && !holdouts.iter().any(Holdout::is_older)
    }
}
