//! The message service that the control plane runs on.
//!
//! Messages are routed by node id, and an address is only a hint where to dial. They may be lost or
//! reordered, so senders retry. The server implements [`ControlNetwork`] with TCP connections, and
//! the simulator in memory.

use serde::{Deserialize, Serialize};
use trefoil_clock::{FeatureLevel, NodeId, SortedMap, SortedSet};
use trefoil_cluster::state::{Member, PeerAddress};

/// The sending side of a best-effort network. No method blocks. Channel 0 is reserved.
pub trait ControlNetwork {
    /// Sends a message to `node`, or else to every node at `address`. It dials if necessary.
    fn send(&mut self, channel: u8, node: Option<NodeId>, address: &PeerAddress, body: &[u8]);

    /// Like [`Self::send`], but over existing links only. Returns whether there was one.
    fn deliver(
        &mut self,
        channel: u8,
        node: Option<NodeId>,
        address: &PeerAddress,
        body: &[u8],
    ) -> bool;

    /// Answers a message on its channel, even if the sender is too old for the feature level.
    fn reply(&mut self, to: &Received, body: &[u8]);

    /// Whether there is an active link to a node.
    fn is_linked(&self, node: NodeId) -> bool;

    /// The newest feature level that both ends of the active link to a node support. The default
    /// suits a network on which all nodes run this release.
    fn common_level(&self, node: NodeId) -> Option<FeatureLevel> {
        self.is_linked(node).then_some(FeatureLevel::CURRENT)
    }

    /// The nodes at an address that has been sent to, possibly including this one. Returns `None`
    /// while the address is unreachable.
    fn nodes_at(&self, address: &PeerAddress) -> Option<SortedSet<NodeId>>;

    /// Whether the node at `address` passes the handshake, but has no member table.
    fn lacks_member_table(&self, _address: &PeerAddress) -> bool {
        false
    }

    /// Why the handshake with a node that is being dialed fails, if it does.
    fn refusal(&self) -> Option<String> {
        None
    }

    /// Sets the committed start of each member, for [`Rejection::if_superseded`].
    fn set_members(&mut self, members: Members);
}

/// The committed address and generation of each member.
pub type Members = SortedMap<NodeId, Introduction>;

/// The first message from each side of a link.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Introduction {
    /// The sender's announced peer address.
    pub address: PeerAddress,
    /// The sender's start counter.
    pub generation: u64,
}

impl From<&Member> for Introduction {
    fn from(member: &Member) -> Introduction {
        Introduction { address: member.addresses.peers.clone(), generation: member.generation }
    }
}

/// Another node's reason to refuse this process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Rejection {
    /// A running process at this address has the same node id.
    Duplicate(PeerAddress),
    /// The cluster has admitted a later start of this node, at this address.
    Superseded(PeerAddress),
}

impl Rejection {
    /// Rejects a process if the cluster has committed a later start of its node.
    #[must_use]
    pub fn if_superseded(members: &Members, node: NodeId, generation: u64) -> Option<Rejection> {
        let later = members.get(&node).filter(|member| member.generation > generation)?;
        Some(Rejection::Superseded(later.address.clone()))
    }
}

/// A message from another node.
#[derive(Clone, Debug)]
pub struct Received {
    /// The sender.
    pub node: NodeId,
    /// The sender is too old for the feature level. Only [`ControlNetwork::reply`] reaches it.
    pub is_outdated: bool,
    /// The member address that this node dialed, or else the address that the sender announces.
    pub address: PeerAddress,
    /// Selects the protocol that the body belongs to.
    pub channel: u8,
    /// The encoded message.
    pub body: Vec<u8>,
}
