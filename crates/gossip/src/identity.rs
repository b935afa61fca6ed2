//! A member's identity in SWIM: its node id, generation and address.
//!
//! Of two identities of one node, the higher generation wins immediately and permanently. A node
//! raises its generation at each start, and when it is wrongly declared dead. The caller keeps the
//! counter on disk.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

/// A counter that distinguishes the identities of one node. It only increases.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Generation(pub u64);

/// The name of a member in the protocol. It is small, because a datagram carries many of them. All
/// other metadata is in the [`super::NodeRecord`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The node.
    pub id: NodeId,
    /// Its generation.
    pub generation: Generation,
    /// Its address for control and gossip datagrams.
    pub address: SocketAddr,
}

impl Identity {
    /// This identity with a generation above both its own and `generation`. Returns `None` on
    /// overflow.
    pub(super) fn after(&self, generation: Generation) -> Option<Identity> {
        let next = generation.max(self.generation).0.checked_add(1)?;
        Some(Identity { generation: Generation(next), ..*self })
    }
}

impl foca::Identity for Identity {
    /// The part that is the same in all generations.
    type Addr = NodeId;

    fn addr(&self) -> NodeId {
        self.id
    }

    fn renew(&self) -> Option<Identity> {
        self.after(self.generation)
    }

    /// The address breaks a tie only between two nodes with the same id and generation, so that all
    /// members pick the same one.
    fn win_addr_conflict(&self, adversary: &Identity) -> bool {
        (self.generation, self.address) > (adversary.generation, adversary.address)
    }
}

#[cfg(test)]
mod tests {
    use foca::Identity as _;

    use super::*;

    fn identity(generation: u64, port: u16) -> Identity {
        let address = SocketAddr::from(([10, 0, 0, 1], port));
        Identity { id: NodeId(7), generation: Generation(generation), address }
    }

    #[test]
    fn only_the_newer_generation_wins() {
        assert!(identity(2, 1).win_addr_conflict(&identity(1, 9)));
        assert!(!identity(1, 9).win_addr_conflict(&identity(2, 1)));
        assert!(!identity(1, 1).win_addr_conflict(&identity(1, 1)));
        assert!(identity(1, 2).win_addr_conflict(&identity(1, 1)));
    }

    #[test]
    fn a_renewed_identity_wins_over_the_one_before() {
        let renewed = identity(3, 1).renew().expect("generations are not exhausted");
        assert!(renewed.win_addr_conflict(&identity(3, 1)));
        assert_eq!(renewed.addr(), identity(3, 1).addr());
        assert_eq!(identity(u64::MAX, 1).renew(), None);
    }
}
