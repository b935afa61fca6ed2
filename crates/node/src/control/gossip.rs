//! Runs gossip while the node is a cluster member.
//!
//! Invariant: gossip decides nothing. It is told about every committed member, and removes none.
//! Its only effect is that a leader with a full disk stays while its followers' disks are full too.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use trefoil_clock::NodeId;
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::{Member, MemberKind};
use trefoil_gossip::{
    Action, Event, Generation, Gossip, Identity, Metadata, NodeKind, NodeRecord, Options,
};
use trefoil_replica::control::network::ControlNetwork;
use trefoil_replica::control::storage::StorageJob;

use super::ControlDriver;

/// How often the node updates its own record and publishes the records of the others.
const REFRESH_INTERVAL_MS: u64 = 1_000;

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn gossip_deadline(&self) -> Option<u64> {
        let deadline = self.gossip.as_ref()?.deadline();
        Some(deadline.unwrap_or(u64::MAX).min(self.gossip_refresh_at_ms))
    }

    pub(super) fn on_gossip_message(&mut self, from: NodeId, body: &[u8]) {
        let Some(gossip) = &mut self.gossip else { return };
        let mut out = Vec::new();
        gossip.on_datagram(self.now_ms, gossip_address(from), body, &mut out);
        self.execute_gossip(out);
    }

    /// Starts gossip if necessary, and adds new members. They count as alive until a probe fails.
    pub(super) fn introduce_members(&mut self, view: &ControlView) {
        if self.gossip.is_none() {
            let options = Options { cluster: Some(view.state.cluster), ..Options::default() };
            match Gossip::new(options, record(&self.own), self.gossip_seed, self.now_ms) {
                Ok(gossip) => self.gossip = Some(gossip),
                Err(error) => return tracing::error!("cannot start gossip: {error}"),
            }
        }
        let Some(gossip) = &mut self.gossip else { return };
        let is_new = |member: &&Member| {
            member.node != self.own.node
                && gossip
                    .member(member.node)
                    .is_none_or(|row| row.identity.generation < Generation(member.generation))
        };
        let new: Vec<NodeRecord> = view.state.members.values().filter(is_new).map(record).collect();
        if !new.is_empty() {
            let mut out = Vec::new();
            gossip.introduce(self.now_ms, &new, &mut out);
            self.execute_gossip(out);
        }
    }

    /// Announces a shutdown, so that the other members do not report a failure.
    pub(super) fn leave_gossip(&mut self) {
        let Some(gossip) = &mut self.gossip else { return };
        let mut out = Vec::new();
        gossip.leave(self.now_ms, &mut out);
        self.execute_gossip(out);
    }

    pub(super) fn step_gossip(&mut self) {
        let Some(gossip) = &mut self.gossip else { return };
        let mut out = Vec::new();
        if gossip.deadline().is_some_and(|at_ms| at_ms <= self.now_ms) {
            gossip.on_timeout(self.now_ms, &mut out);
        }
        if self.gossip_refresh_at_ms <= self.now_ms {
            self.gossip_refresh_at_ms = self.now_ms + REFRESH_INTERVAL_MS;
            let raft_leader =
                self.node.replica.control_plane.view().and_then(|view| view.raft_leader);
            let metadata = self.node.about(&self.own, raft_leader);
            if let Err(error) = gossip.set_own(self.now_ms, metadata, &mut out) {
                tracing::warn!("cannot update this node's gossip record: {error}");
            }
            self.node
                .replica
                .control_plane
                .membership
                .set_seen(gossip.members().map(Into::into).collect());
        }
        self.execute_gossip(out);
    }

    fn execute_gossip(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { to, datagram } => self.send_gossip(gossip_node(to), &datagram),
                Action::Renewed { generation } => {
                    self.jobs.push(StorageJob::Generation(generation.0));
                }
                Action::Event(event) => log_event(event),
            }
        }
    }
}

/// The virtual address under which gossip knows a node. It encodes the node id, which is what the
/// network routes by, and is never dialed.
fn gossip_address(node: NodeId) -> SocketAddr {
    (Ipv6Addr::from_bits(node.0), 0).into()
}

/// The inverse of [`gossip_address`].
fn gossip_node(address: SocketAddr) -> NodeId {
    match address.ip() {
        IpAddr::V4(ip) => NodeId(ip.to_bits().into()),
        IpAddr::V6(ip) => NodeId(ip.to_bits()),
    }
}

fn record(member: &Member) -> NodeRecord {
    let identity = Identity {
        id: member.node,
        generation: Generation(member.generation),
        address: gossip_address(member.node),
    };
    let metadata = Metadata {
        region: member.location.region.clone(),
        zone: member.location.zone.clone(),
        kind: match member.kind {
            MemberKind::Data | MemberKind::ReadReplica => NodeKind::Data,
            MemberKind::Witness => NodeKind::Witness,
        },
        ..Metadata::default()
    };
    NodeRecord::new(identity, metadata)
}

fn log_event(event: Event) {
    match event {
        Event::MemberDown(member) => tracing::warn!("node {} is unreachable", member.id),
        Event::MemberLeft(member) => tracing::info!("node {} has shut down", member.id),
        Event::MemberUp(member) => tracing::info!("node {} is reachable", member.id),
        Event::MemberSuspect(member) => tracing::debug!("node {} missed a gossip probe", member.id),
        Event::MemberUpdated(member) => {
            tracing::trace!("node {} updated its gossip record", member.id);
        }
        // The transport detects duplicate node ids.
        Event::Impostor(_) | Event::ClusterFound(_) => {}
    }
}
