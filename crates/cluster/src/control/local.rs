//! The replica's state, as the driver passes it to the control plane. Elections rely on these
//! fields being true.

use trefoil_clock::{Epoch, Lsn, NodeId, Position, SortedSet};

/// The state of this node's replica.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LocalReport {
    /// The epoch in which it leads.
    pub led: Option<Epoch>,
    /// It neither accepts nor sends records of this epoch or an older one, and `end` includes all
    /// that it has accepted.
    pub fenced: Option<Epoch>,
    /// The end of its log.
    pub end: Position,
    /// The last record that its clients can see.
    pub applied: Lsn,
    /// It has every record up to `end`: no snapshot is being installed, and nothing is damaged.
    pub whole: bool,
    /// It still has every record that it has acknowledged. After a power failure this is false
    /// until it has caught up.
    pub intact: bool,
    /// Its disk and event loop are healthy.
    pub healthy: bool,
    /// On a follower: it has waited for a message from its leader for `failover-timeout`.
    pub is_link_silent: bool,
    /// On a leader: the electable followers that have nearly caught up.
    pub caught_up: SortedSet<NodeId>,
}
