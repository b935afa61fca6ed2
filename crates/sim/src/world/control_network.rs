//! Carries control messages as datagrams, in place of the server's authenticated links.

use std::cell::RefCell;
use std::rc::Rc;

use trefoil_clock::{NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::PeerAddress;
use trefoil_replica::control::network::{ControlNetwork, Members, Received};

use super::address::{host_of, peer_address};
use super::network::{Datagram, Plane};
use super::{Host, Network};

/// The node that runs on each host.
pub(super) type Directory = Rc<RefCell<SortedMap<Host, NodeId>>>;

/// One process's access to the others.
#[derive(Clone)]
pub(super) struct Datagrams {
    pub(super) network: Network,
    pub(super) directory: Directory,
    pub(super) plane: Plane,
    pub(super) host: Host,
    pub(super) node: NodeId,
    pub(super) generation: u64,
    pub(super) members: Members,
}

impl Datagrams {
    /// The channel of the datagram that stands for the end of a connection.
    pub(super) const CLOSED: u8 = 0;

    pub(super) fn close(&mut self) {
        for (node, member) in self.members.clone() {
            self.send(Datagrams::CLOSED, Some(node), &member.address, &[]);
        }
    }

    fn destination(&self, node: Option<NodeId>, address: &PeerAddress) -> Option<Host> {
        let host = host_of(&address.host())?;
        let there = *self.directory.borrow().get(&host)?;
        (host != self.host && node.is_none_or(|node| node == there)).then_some(host)
    }

    fn reaches(&self, host: Host) -> bool {
        self.network.lock().are_linked(self.host, host)
    }
}

impl ControlNetwork for Datagrams {
    fn send(&mut self, channel: u8, node: Option<NodeId>, address: &PeerAddress, body: &[u8]) {
        let Some(to) = self.destination(node, address) else { return };
        let (address, body) = (peer_address(self.host).into(), body.to_vec());
        let message = Received { node: self.node, is_outdated: false, address, channel, body };
        let (plane, from, generation) = (self.plane, self.host, self.generation);
        self.network.lock().send_datagram(to, &Datagram { plane, from, generation, message });
    }

    fn deliver(
        &mut self,
        channel: u8,
        node: Option<NodeId>,
        address: &PeerAddress,
        body: &[u8],
    ) -> bool {
        let is_linked = self.destination(node, address).is_some_and(|to| self.reaches(to));
        if is_linked {
            self.send(channel, node, address, body);
        }
        is_linked
    }

    fn reply(&mut self, to: &Received, body: &[u8]) {
        self.send(to.channel, Some(to.node), &to.address, body);
    }

    fn is_linked(&self, node: NodeId) -> bool {
        self.directory.borrow().iter().any(|(host, there)| *there == node && self.reaches(*host))
    }

    fn nodes_at(&self, address: &PeerAddress) -> Option<SortedSet<NodeId>> {
        let host = host_of(&address.host()).filter(|host| self.reaches(*host))?;
        Some([*self.directory.borrow().get(&host)?].into())
    }

    fn set_members(&mut self, members: Members) {
        self.members = members;
    }
}
