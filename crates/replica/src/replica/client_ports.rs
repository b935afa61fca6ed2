//! Chooses the host, and the plain or the TLS port, when a client is sent to another member.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use trefoil_clock::{NodeId, RegionId};
use trefoil_cluster::control::ControlView;
use trefoil_cluster::state::PeerAddress;
use trefoil_wire::address::{join, split};
use trefoil_wire::peer::Peer;

use crate::replica::Replica;
use crate::single_leader::replication::{FollowerRow, LeaderLink, LinkState};
use crate::sync::lock;

/// Beyond this many nodes, the one with the oldest handshake is forgotten.
const ANNOUNCED_MAX: usize = 4_096;

/// The optional parts of a node's client address, from its handshake.
struct Announced {
    node: NodeId,
    /// Empty without `client-announce`.
    host: String,
    /// 0 if it has only one port.
    tls_port: u16,
}

/// The addresses from handshakes, oldest first. The cluster state has only this group's.
#[derive(Default)]
pub(super) struct AnnouncedAddresses {
    nodes: Mutex<Vec<Announced>>,
    /// The node that this follower has last connected to. The link names it only after a full sync.
    dialled: Mutex<Option<NodeId>>,
}

impl Replica {
    /// Whether a client that is connected to the local address `local` uses TLS.
    #[must_use]
    pub fn is_tls_client(&self, local: SocketAddr) -> bool {
        local.port() != 0 && u64::from(local.port()) == self.settings.tls_port.load(Relaxed)
    }

    /// The view with the client ports that suit a client connected to `local`.
    #[must_use]
    pub fn view_for_client(
        &self,
        mut view: Arc<ControlView>,
        local: SocketAddr,
    ) -> Arc<ControlView> {
        if self.is_tls_client(local) {
            for member in Arc::make_mut(&mut view).state.members.values_mut() {
                member.addresses.client_port = member.addresses.port_for_tls_clients();
            }
        }
        view
    }

    /// The leader's port for a client connected to `local`.
    #[must_use]
    pub fn leader_port_for_client(&self, leader: &LeaderLink, local: SocketAddr) -> u16 {
        self.client_ports(Some(local)).leader_port(leader)
    }

    /// The ports for a client connected to `local`. Without one, they are the announced ports.
    #[must_use]
    pub fn client_ports(&self, local: Option<SocketAddr>) -> ClientPorts<'_> {
        ClientPorts { replica: self, is_tls: local.is_some_and(|it| self.is_tls_client(it)) }
    }

    /// This node's port for TLS clients, or 0 if it announces only one port.
    pub(crate) fn second_client_port(&self) -> u16 {
        // Behind a port mapping, `tls-port` is of no use to clients.
        let is_mapped = self.settings.replication.announce_port.load(Relaxed) != 0
            && !self.topology().is_managed();
        match self.settings.network.client_announce_tls_port.load(Relaxed) {
            0 if is_mapped || self.settings.port.load(Relaxed) == 0 => 0,
            0 => self.settings.tls_port.load(Relaxed) as u16,
            port => port as u16,
        }
    }

    /// The host in `client-announce`, or an empty string.
    pub(crate) fn announced_host(&self) -> String {
        let text = self.settings.network.client_announce.read();
        let text = text.unwrap_or_else(PoisonError::into_inner);
        let address = PeerAddress::parse_with_default_port(&String::from_utf8_lossy(&text), 1);
        address.map(|address| address.host()).unwrap_or_default()
    }

    /// Remembers the host and the TLS port from the handshake of a replication link.
    pub(crate) fn note_announced(&self, peer: &Peer, host: String) {
        let mut nodes = lock(&self.announced.nodes);
        nodes.retain(|it| it.node != peer.node);
        if nodes.len() >= ANNOUNCED_MAX {
            nodes.remove(0);
        }
        if peer.client_tls_port != 0 || !host.is_empty() {
            nodes.push(Announced { node: peer.node, host, tls_port: peer.client_tls_port });
        }
    }

    /// A follower's host for clients: the one that it announces, or else the source of its link.
    #[must_use]
    pub fn follower_host(&self, row: &FollowerRow) -> Option<String> {
        let nodes = lock(&self.announced.nodes);
        let announced = nodes.iter().find(|it| it.node == row.node && !it.host.is_empty());
        announced.map(|it| it.host.clone()).or_else(|| Some(row.ip?.to_string()))
    }

    /// Remembers the node that has answered this follower's handshake.
    pub(crate) fn note_dialled(&self, node: NodeId) {
        *lock(&self.announced.dialled) = Some(node);
    }

    /// A node's separate port for TLS clients, if it is known to have one.
    fn tls_port_of(&self, node: NodeId) -> Option<u16> {
        let view = self.control_plane.view();
        let port = match view.as_ref().and_then(|view| view.state.members.get(&node)) {
            _ if node == self.replication.identity().node => self.second_client_port(),
            Some(member) => member.addresses.client_tls_port,
            None => lock(&self.announced.nodes).iter().find(|it| it.node == node)?.tls_port,
        };
        (port != 0).then_some(port)
    }
}

/// Translates the ports that nodes announce into those that one client can use.
#[derive(Clone, Copy)]
pub struct ClientPorts<'r> {
    replica: &'r Replica,
    is_tls: bool,
}

impl ClientPorts<'_> {
    /// The port of a node that announces `port`.
    #[must_use]
    pub fn port(self, node: NodeId, port: u16) -> u16 {
        if self.is_tls && port != 0 { self.replica.tls_port_of(node).unwrap_or(port) } else { port }
    }

    /// The address of a node that announces `address`.
    #[must_use]
    pub fn address(self, node: NodeId, address: &str) -> String {
        split(address)
            .map_or_else(|| address.into(), |(host, port)| join(host, self.port(node, port)))
    }

    /// Whether the port of a node of `region` may not suit the client. Only a leader has links to
    /// other regions, and only to their leaders.
    #[must_use]
    pub fn is_guess(self, region: RegionId, node: NodeId) -> bool {
        let is_linked = || {
            self.replica.replication.is_leading()
                && self.replica.merging.endpoint(region).is_some_and(|it| it.node == node)
        };
        self.is_tls && region != self.replica.members().own() && !is_linked()
    }

    /// The link to this node's leader.
    #[must_use]
    pub fn leader(self) -> Option<LeaderLink> {
        let link = self.replica.replication.leader()?;
        Some(LeaderLink { port: self.leader_port(&link), ..link })
    }

    fn leader_port(self, link: &LeaderLink) -> u16 {
        let is_loading = matches!(link.state, LinkState::Loading { .. });
        let dialled = || lock(&self.replica.announced.dialled).filter(|_| is_loading);
        link.node.or_else(dialled).map_or(link.port, |node| self.port(node, link.port))
    }

    /// This node's followers.
    #[must_use]
    pub fn followers(self) -> Arc<[FollowerRow]> {
        let mut rows = self.replica.replication.followers();
        if self.is_tls {
            for row in Arc::make_mut(&mut rows) {
                row.port = self.port(row.node, row.port);
            }
        }
        rows
    }
}
