//! The outputs of gossip: actions, events, member states and statistics.

use std::net::SocketAddr;

use trefoil_clock::ClusterId;

use super::identity::{Generation, Identity};
use super::record::NodeRecord;

/// A side effect for the caller to carry out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Send a datagram. It may be lost.
    Send {
        /// The receiver.
        to: SocketAddr,
        /// At most [`super::DATAGRAM_BYTES_MAX`] bytes.
        datagram: Vec<u8>,
    },
    /// This node has raised its generation. The caller stores it, so that the next start uses a
    /// higher one. The write need not be awaited, because a reused generation is detected and
    /// raised again.
    Renewed {
        /// The new generation.
        generation: Generation,
    },
    /// An observation. Gossip itself draws no conclusion from it.
    Event(Event),
}

/// A change in this node's view of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// This node has adopted the cluster id of the first seed that answered.
    ClusterFound(ClusterId),
    /// A member is new, has returned with a higher generation, or has refuted a suspicion.
    MemberUp(Identity),
    /// A member has failed a probe.
    MemberSuspect(Identity),
    /// A suspect has not refuted the suspicion in time, and is declared dead.
    MemberDown(Identity),
    /// A member has left gracefully.
    MemberLeft(Identity),
    /// A newer record of this member has arrived.
    MemberUpdated(Identity),
    /// A node at another address uses this node's id.
    Impostor(Identity),
}

/// A member's SWIM state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberState {
    /// It responds, as far as this node knows.
    Alive,
    /// It has failed a probe, and can still refute the suspicion.
    Suspect,
    /// It was declared dead, and can return only with a higher generation.
    Down,
    /// It has left gracefully.
    Left,
}

/// This node's view of one member.
#[derive(Clone, Copy, Debug)]
pub struct MemberRow<'a> {
    /// Its id, generation and address.
    pub identity: Identity,
    /// Its state.
    pub state: MemberState,
    /// When it entered that state, on this node's monotonic clock.
    pub since_ms: u64,
    /// Its newest record, which may stem from an earlier generation.
    pub record: Option<&'a NodeRecord>,
}

/// Statistics since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Datagrams received.
    pub received: u64,
    /// Received datagrams that could not be decoded.
    pub malformed: u64,
    /// Received datagrams of another cluster.
    pub foreign: u64,
    /// Received datagrams and records that were dropped because of the member limit.
    pub refused: u64,
    /// Failed probes by this node.
    pub probes_failed: u64,
    /// The number of times that this node has raised its generation.
    pub renewed: u64,
}
