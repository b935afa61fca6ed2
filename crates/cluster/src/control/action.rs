//! The side effects that a [`Control`](super::Control) requests from its driver.

use std::sync::Arc;

use trefoil_clock::{ClusterId, Epoch, NodeId, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{ControlView, Done, Event, RequestError, RequestId};
use crate::raft;
use crate::state::{Directive, PeerAddress};

/// Identifies a write. Tickets increase for the life of a process, even across a reset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Ticket(pub u64);

/// A change of the control log. Writes must be stored and synced in the order of their tickets.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every value is the large variant")]
pub enum ControlWrite {
    /// A change of Raft's persistent state.
    Raft(raft::Write),
    /// Erases the control log, because the node is joining another cluster.
    Reset,
}

/// A side effect. The driver carries out actions in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Send a datagram over the authenticated transport. It may be lost.
    Send {
        /// The receiver's last known address.
        to: PeerAddress,
        /// The receiver, if known. A connection to this node takes precedence over the address.
        node: Option<NodeId>,
        /// The encoded datagram.
        datagram: Vec<u8>,
    },
    /// Write and sync, then call [`super::Control::on_persisted`].
    Persist {
        /// The write's id.
        ticket: Ticket,
        /// The change to store.
        write: ControlWrite,
    },
    /// A cluster has admitted this node. This precedes any [`Directive`] from that cluster.
    Admitted {
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// Give the replica this role. An unmanaged node gets no directives.
    Directive(Directive),
    /// The leader may reply to clients while the driver's clock is below `until_ms`; 0 ends the
    /// lease. Within an epoch the value only rises, with one exception: it is `u64::MAX` while this
    /// node is the only voter, and falls to a time in the future when other voters are added.
    Lease {
        /// The expiry, on the monotonic clock that the driver passes in.
        until_ms: u64,
    },
    /// The latest proposal of an electable set is committed. The leader may stop enforcing the
    /// previous set and rule.
    Electable {
        /// The leader's epoch.
        epoch: Epoch,
        /// The set, including this node.
        electable: SortedSet<NodeId>,
        /// The `acks` rule.
        acks: Acks,
    },
    /// Pause writes until `to` has all records, then call [`super::Control::resign`]. If that is
    /// impossible, call [`super::Control::keep_leading`].
    Pause {
        /// The successor.
        to: NodeId,
        /// The time at which [`Action::Resume`] follows.
        deadline_ms: u64,
    },
    /// The handover has timed out or was aborted: resume writes and call
    /// [`super::Control::keep_leading`]. A leader that has already resigned ignores this.
    Resume,
    /// The result of a [`super::Control::request`].
    Answer {
        /// The request's id.
        id: RequestId,
        /// Its result.
        result: Result<Done, RequestError>,
    },
    /// A new view for status commands.
    Published(Arc<ControlView>),
    /// An event to log or act on.
    Event(Event),
    /// The cluster has removed this node for good.
    Removed,
}
