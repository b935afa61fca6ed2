//! Finds the peer address of another node.
//!
//! The committed member record is the authority, but a new member does not have it yet, and a
//! restarted node may have an outdated one. Such a node prefers the address that the peer last sent
//! from. If all nodes have restarted, none is sending, so it falls back on the records in its log,
//! committed or not. Otherwise no node could request votes.

use trefoil_clock::{NodeId, SortedMap};

use super::Control;
use crate::raft::{Payload, Start};
use crate::state::{Command, PeerAddress};

/// The most addresses kept for senders, and separately for joining nodes.
const ADDRESSES_MAX: usize = 64;

/// Addresses from sources other than the committed state.
#[derive(Debug, Default)]
pub(super) struct AddressBook {
    /// The source address of each node's latest message within this cluster.
    senders: SortedMap<NodeId, PeerAddress>,
    /// The source addresses of join requests.
    joining: SortedMap<NodeId, PeerAddress>,
    /// The addresses in the log at startup, committed or not.
    logged: SortedMap<NodeId, PeerAddress>,
}

impl AddressBook {
    /// Collects the addresses in a stored log.
    pub(super) fn new(start: &Start) -> AddressBook {
        let mut logged = SortedMap::new();
        for entry in &start.entries {
            if let Payload::Command(bytes) = &entry.payload
                && let Ok(command) = Command::decode(bytes)
                && let Some(member) = command.member()
            {
                logged.insert(member.node, member.addresses.peers.clone());
            }
        }
        AddressBook { logged, ..AddressBook::default() }
    }

    pub(super) fn note_sender(&mut self, node: NodeId, from: &PeerAddress) {
        if self.senders.len() < ADDRESSES_MAX || self.senders.contains_key(&node) {
            self.senders.insert(node, from.clone());
        }
    }

    pub(super) fn note_joining(&mut self, node: NodeId, from: &PeerAddress) {
        if self.joining.len() >= ADDRESSES_MAX && !self.joining.contains_key(&node) {
            self.joining.pop_first();
        }
        self.joining.insert(node, from.clone());
    }

    /// The address from which a node has asked to join.
    pub(super) fn joining(&self, node: NodeId) -> Option<PeerAddress> {
        self.joining.get(&node).cloned()
    }
}

impl Control {
    pub(super) fn address(&self, node: NodeId) -> Option<PeerAddress> {
        let committed = self.state.members.get(&node).map(|member| member.addresses.peers.clone());
        let senders = self.address_book.senders.get(&node).cloned();
        let logged = self.address_book.logged.get(&node).cloned();
        if self.is_start_agreed() {
            committed.or(senders)
        } else {
            senders.or(logged).or(committed)
        }
    }
}
