//! Finds the peer address of another node.
//!
//! The committed member record is the authority, but a new member does not have it yet, and a
//! restarted node may have an outdated one. Such a node prefers the address that the peer last sent
//! from. If all nodes have restarted, none is sending, so it falls back on the records in its log,
//! committed or not. Otherwise no node could request votes.

use std::collections::BTreeMap;

use trefoil_clock::NodeId;

use super::Control;
use crate::raft::{Payload, Start};
use crate::state::{Command, PeerAddress};

/// The most addresses kept for senders, and separately for joining nodes.
const STRANGERS_MAX: usize = 64;

/// Addresses from sources other than the committed state.
#[derive(Debug, Default)]
pub(super) struct Book {
    /// The source address of each node's latest message within this cluster.
    heard: BTreeMap<NodeId, PeerAddress>,
    /// The source addresses of join requests.
    asking: BTreeMap<NodeId, PeerAddress>,
    /// The addresses in the log at startup, committed or not.
    written: BTreeMap<NodeId, PeerAddress>,
}

impl Book {
    /// Collects the addresses in a stored log.
    pub(super) fn new(start: &Start) -> Book {
        let mut written = BTreeMap::new();
        for entry in &start.entries {
            if let Payload::Command(bytes) = &entry.payload
                && let Ok(command) = Command::decode(bytes)
                && let Some(member) = command.member()
            {
                written.insert(member.node, member.addresses.peers.clone());
            }
        }
        Book { written, ..Book::default() }
    }

    pub(super) fn note_heard(&mut self, node: NodeId, from: &PeerAddress) {
        if self.heard.len() < STRANGERS_MAX || self.heard.contains_key(&node) {
            self.heard.insert(node, from.clone());
        }
    }

    pub(super) fn note_asking(&mut self, node: NodeId, from: &PeerAddress) {
        if self.asking.len() >= STRANGERS_MAX && !self.asking.contains_key(&node) {
            self.asking.pop_first();
        }
        self.asking.insert(node, from.clone());
    }

    /// The address from which a node has asked to join.
    pub(super) fn asking(&self, node: NodeId) -> Option<PeerAddress> {
        self.asking.get(&node).cloned()
    }
}

impl Control {
    pub(super) fn address(&self, node: NodeId) -> Option<PeerAddress> {
        let said = self.state.members.get(&node).map(|member| member.addresses.peers.clone());
        let heard = self.book.heard.get(&node).cloned();
        let written = self.book.written.get(&node).cloned();
        if self.is_start_agreed() { said.or(heard) } else { heard.or(written).or(said) }
    }
}
