//! Chooses between the plain and the TLS ports when a client is sent to another member.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_cluster::control::ControlView;

use crate::replica::Replica;
use crate::replication::LeaderLink;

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
        let view = self.control_plane.view().filter(|_| self.is_tls_client(local));
        let member = view.as_ref().and_then(|view| view.state.members.get(&leader.node?));
        member.map_or(leader.port, |member| member.addresses.port_for_tls_clients())
    }
}
