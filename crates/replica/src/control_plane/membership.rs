//! What gossip shows of the members, and what this node tells about itself.
//!
//! Nothing here decides anything: it is for people, and for choosing whom to ask.

use std::sync::{Mutex, PoisonError};

use trefoil_clock::NodeId;
use trefoil_cluster::gossip::{MemberRow, MemberState, NodeRecord};

/// A member, as gossip shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    /// Who.
    pub node: NodeId,
    /// How it is.
    pub state: MemberState,
    /// Since when, milliseconds of the lease's clock.
    pub since_ms: u64,
    /// The newest that it said about itself.
    pub record: Option<NodeRecord>,
}

impl From<MemberRow<'_>> for MemberStatus {
    fn from(row: MemberRow<'_>) -> MemberStatus {
        let MemberRow { identity, state, since_ms, record } = row;
        MemberStatus { node: identity.id, state, since_ms, record: record.cloned() }
    }
}

/// See the module.
#[derive(Default)]
pub struct Membership(Mutex<Vec<MemberStatus>>);

impl Membership {
    /// The other members.
    #[must_use]
    pub fn seen(&self) -> Vec<MemberStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Told by the control thread.
    pub fn set_seen(&self, seen: Vec<MemberStatus>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = seen;
    }
}
