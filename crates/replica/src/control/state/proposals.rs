//! Reports and proposals from the peer thread to the control thread. The latest of each kind wins.

use std::sync::{Mutex, PoisonError};

use trefoil_clock::{Epoch, NodeId, Position, SortedSet};
use trefoil_cluster::state::ResignReason;
use trefoil_replication::single_leader::Acks;

/// This node's replication state, as used in elections.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShardStatus {
    /// The epoch in which this node leads, if any.
    pub led: Option<Epoch>,
    /// It rejects records of this epoch or older, and has logged all that it accepted.
    pub fenced: Option<Epoch>,
    /// The end of its log.
    pub end: Position,
    /// Its log reaches the end of any snapshot that it installed.
    pub whole: bool,
    /// It has every record that it acknowledged. False after a power loss until it catches up.
    pub intact: bool,
}

/// A proposed set of electable nodes, with the acknowledgement rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Electable {
    /// The epoch to which the set applies.
    pub epoch: Epoch,
    /// The electable nodes, including the leader.
    pub nodes: SortedSet<NodeId>,
    /// The acknowledgement rule.
    pub acks: Acks,
}

/// A leader's voluntary resignation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resigned {
    /// The epoch that the leader resigns from.
    pub epoch: Epoch,
    /// The end of the leader's log.
    pub end: Position,
    /// The requested successor, if any.
    pub to: Option<NodeId>,
    /// The reason for resigning.
    pub reason: ResignReason,
}

/// One slot per kind of message that awaits the control thread.
#[derive(Default)]
pub struct PendingProposals(Mutex<All>);

#[derive(Default)]
struct All {
    standing: ShardStatus,
    electable: Option<Electable>,
    resigned: Option<Resigned>,
    /// A handover timed out.
    kept: bool,
}

impl PendingProposals {
    fn with<T>(&self, act: impl FnOnce(&mut All) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Updates the status. Returns whether anything but the log's end changed.
    pub fn stand(&self, standing: ShardStatus) -> bool {
        self.with(|all| {
            let before = std::mem::replace(&mut all.standing, standing);
            ShardStatus { end: standing.end, ..before } != standing
        })
    }

    /// The last reported status.
    pub fn standing(&self) -> ShardStatus {
        self.with(|all| all.standing)
    }

    /// Proposes an electable set. `PeerCommand::Published` confirms it.
    pub fn publish(&self, electable: Electable) {
        self.with(|all| all.electable = Some(electable));
    }

    /// Takes the pending electable set. Called by the control thread.
    pub fn take_electable(&self) -> Option<Electable> {
        self.with(|all| all.electable.take())
    }

    /// Submits the leader's resignation.
    pub fn resign(&self, resigned: Resigned) {
        self.with(|all| all.resigned = Some(resigned));
    }

    /// Takes the pending resignation. Called by the control thread.
    pub fn take_resigned(&self) -> Option<Resigned> {
        self.with(|all| all.resigned.take())
    }

    /// Reports that a handover timed out and this node remains the leader.
    pub fn keep_leading(&self) {
        self.with(|all| all.kept = true);
    }

    /// Returns whether a handover has timed out since the last call. Called by the control thread.
    pub fn take_handover_aborted(&self) -> bool {
        self.with(|all| std::mem::take(&mut all.kept))
    }
}
