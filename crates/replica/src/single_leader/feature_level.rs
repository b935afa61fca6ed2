//! The feature level on replication links: old peers are refused, and a follower takes over its
//! leader's level before any record arrives.

use trefoil_clock::FeatureLevel;
use trefoil_log::Disk;
use trefoil_replication::single_leader::LinkId;
use trefoil_wire::peer::{GreetingError, PEER_VERSIONS, Peer, VersionRange};

use super::Peers;
use crate::data_dir::SavedRole;

impl<D: Disk> Peers<D> {
    /// Whether REPLICAOF may replace this node's data, and so its level, with another cluster's.
    fn may_change_cluster(&self) -> bool {
        matches!(self.role, SavedRole::Follower { adopts: true, .. }) && !self.is_managed()
    }

    pub(super) fn versions_for_leader(&self) -> VersionRange {
        match self.may_change_cluster() {
            true => PEER_VERSIONS,
            false => VersionRange::since(self.replica.feature_level.required()),
        }
    }

    /// Handles the handshake with a leader. The error says why this node cannot follow it.
    pub(super) fn take_leaders_level(&self, leader: &Peer) -> Result<(), String> {
        let replica = &self.replica;
        let cannot_store = |error| format!("cannot store the feature level: {error}");
        let view = replica.control_plane.view().filter(|_| self.is_managed());
        if leader.cluster != view.map_or(replica.replication.cluster(), |view| view.state.cluster) {
            if !self.may_change_cluster() {
                // The leader is a stranger, and the protocol will refuse it.
                return Ok(());
            }
            replica.reset_feature_level().map_err(cannot_store)?;
        }
        let own = VersionRange::since(replica.feature_level.required());
        if leader.version < own.min {
            return Err(GreetingError::NoCommonVersion { own, other: leader.versions }.to_string());
        }
        replica.require_feature_level(FeatureLevel(leader.versions.min)).map_err(cannot_store)?;
        if !self.is_managed() {
            replica.remember_leader(leader.node).map_err(cannot_store)?;
        }
        Ok(())
    }

    /// Remembers the leader of the last epoch, which may never be reached again.
    pub(super) fn remember_last_leader(&self) {
        if let Some(last) = self.replica.replication.epochs().last()
            && let Err(error) = self.replica.remember_leader(last.leader)
        {
            tracing::error!("cannot write the file `replication.former`: {error}");
        }
    }

    /// Whether the required level has risen above a link's version since its handshake.
    pub(super) fn is_too_old(&self, link: LinkId) -> bool {
        let version = self.inbound.get(&link).and_then(|inbound| inbound.version);
        version.is_some_and(|it| FeatureLevel(it) < self.replica.feature_level.required())
    }
}
