//! Where other nodes are reached.
//!
//! Members say it themselves, and that is agreed upon. It is not known yet to a node that was just taken
//! in, and may be old on one that has just started: then it goes by where others speak from. If all have
//! just started nobody speaks, and what was proposed has to do: without it nobody could ask for votes.

use std::collections::BTreeMap;

use trefoil_clock::NodeId;

use super::Control;
use crate::raft::{Payload, Start};
use crate::state::{Command, PeerAddress};

/// Nodes that are no members and were heard lately.
const STRANGERS_MAX: usize = 64;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Book {
    /// Where members of this cluster speak from.
    heard: BTreeMap<NodeId, PeerAddress>,
    /// Where nodes speak from that ask to be taken in.
    asking: BTreeMap<NodeId, PeerAddress>,
    /// What members said that was in the log at the start, agreed upon or not.
    written: BTreeMap<NodeId, PeerAddress>,
}

impl Book {
    /// Of a log as it is found.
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

    /// Where a node waits to be told whether it is taken in.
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
