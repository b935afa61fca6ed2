//! The feature level on replication links: old peers are refused, and a follower takes over its
//! leader's level before any record arrives.

use std::io;

use trefoil_clock::{ClusterId, FeatureLevel, NodeId};
use trefoil_log::Disk;
use trefoil_replication::single_leader::LinkId;
use trefoil_wire::peer::{HandshakeError, PEER_VERSIONS, Peer, VersionRange};

use super::Peers;
use super::link::Inbound;
use crate::storage::data_dir::SavedRole;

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

    /// Handles a completed handshake. The error says why this node cannot follow the peer.
    pub(super) fn check_level(&mut self, link: &mut Inbound, peer: Peer) -> Result<(), String> {
        let replica = &self.replica;
        let view = replica.control_plane.view().filter(|_| self.is_managed());
        let cluster = view.map_or(replica.replication.cluster(), |view| view.state.cluster);
        if link.dialled && peer.cluster != cluster {
            self.foreign_leader = Some(peer);
            return Ok(());
        }
        link.version = Some(peer.version);
        if !link.dialled {
            return Ok(());
        }
        let own = VersionRange::since(replica.feature_level.required());
        if peer.version < own.min {
            let Peer { node, versions: other, .. } = peer;
            return Err(HandshakeError::NoCommonVersion { node, own, other }.to_string());
        }
        self.take_level(&peer).map_err(|error| format!("cannot store the feature level: {error}"))
    }

    fn take_level(&self, leader: &Peer) -> io::Result<()> {
        self.replica.require_feature_level(FeatureLevel(leader.versions.min))?;
        if self.is_managed() { Ok(()) } else { self.replica.remember_leader(leader.node) }
    }

    /// Takes the level of `cluster`, just before its data replaces this node's.
    pub(super) fn adopt_level(&mut self, cluster: ClusterId) {
        let Some(leader) = self.foreign_leader.take().filter(|it| it.cluster == cluster) else {
            return;
        };
        // A joining member has dropped its level already, and a region stays with the same regions.
        let keeps_level = self.replica.topology().has_membership();
        let reset = if keeps_level { Ok(()) } else { self.replica.reset_feature_level() };
        if let Err(error) = reset.and_then(|()| self.take_level(&leader)) {
            tracing::error!("cannot store the feature level of the new cluster: {error}");
        }
    }

    /// REPLICATION FORGET, for a follower or for a node of this node's former group.
    pub(super) fn forget(&mut self, node: NodeId) {
        let replica = &self.replica;
        let is_former = replica.feature_level.is_former_member(node);
        if let Err(error) = replica.forget_former_member(node) {
            tracing::error!("cannot write the file `replication.former`: {error}");
        }
        replica.replication.note_change();
        let has_row = replica.replication.followers().iter().any(|row| row.node == node);
        if !is_former || has_row || self.members.nodes.contains(&node) {
            self.order_forget(node);
        }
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
