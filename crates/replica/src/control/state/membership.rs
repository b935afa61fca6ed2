//! Member liveness and metadata from gossip. It is advisory: used for display and for routing.

use std::sync::{Mutex, PoisonError};

use trefoil_clock::NodeId;
use trefoil_gossip::{MemberRow, MemberState, NodeRecord};

/// A member's status according to gossip.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    /// The member's id.
    pub node: NodeId,
    /// Its state according to the failure detector.
    pub state: MemberState,
    /// When it entered that state, in milliseconds on the lease clock.
    pub since_ms: u64,
    /// The latest metadata that it announced.
    pub record: Option<NodeRecord>,
}

impl From<MemberRow<'_>> for MemberStatus {
    fn from(row: MemberRow<'_>) -> MemberStatus {
        let MemberRow { identity, state, since_ms, record } = row;
        MemberStatus { node: identity.id, state, since_ms, record: record.cloned() }
    }
}

/// The latest gossip status of the other members.
#[derive(Default)]
pub struct Membership(Mutex<Vec<MemberStatus>>);

impl Membership {
    /// The other members.
    #[must_use]
    pub fn seen(&self) -> Vec<MemberStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Set by the control thread.
    pub fn set_seen(&self, seen: Vec<MemberStatus>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = seen;
    }
}
