//! The inputs and outputs of a controller.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{NodeId, ShardId, SortedMap};

use super::{ControllerOptions, Damping};
use crate::event::Event;
use crate::message::Message;
use crate::raft::{Config, Index, ProgressRow, Quorum};
use crate::request::{Done, RequestError, RequestId};
use crate::state::{Command, ControlState};

/// A view of the node's Raft instance and replicated state, valid for one call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ControllerInput<'a> {
    pub(crate) now_ms: u64,
    /// The state after all committed entries.
    pub(crate) state: &'a ControlState,
    pub(crate) config: &'a Config,
    pub(crate) quorum: &'a Quorum,
    /// Whether Raft accepts a configuration change: the last one is committed, and no transfer of
    /// leadership is in progress.
    pub(crate) may_reconfigure: bool,
    /// Whether the last change of voters waits for their responses, and has to be decided again.
    pub(crate) is_confirming_voters: bool,
    /// Raft's commit index.
    pub(crate) committed: Index,
    /// The index up to which this node's own log is synced.
    pub(crate) durable: Index,
    /// The Raft leader's replication progress for each other node.
    pub(crate) progress: &'a [ProgressRow],
    /// Each shard's recent failovers.
    pub(crate) damping: &'a SortedMap<ShardId, Damping>,
    /// The current options, which may have changed since the controller was built.
    pub(crate) options: &'a ControllerOptions,
    /// Whether new members may be admitted now.
    pub(crate) may_admit: bool,
    /// The length of a lease under the default `failover-timeout`.
    pub(crate) lease_ms: u64,
}

impl ControllerInput<'_> {
    /// Adapts one of the options to `failover-timeout`.
    pub(super) fn scale(&self, ms: u64) -> u64 {
        self.state.timers.scale(ms)
    }

    pub(super) fn alive_ms(&self) -> u64 {
        self.scale(self.options.alive_ms)
    }

    /// Whether another node has responded to this one recently.
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.row(node).is_some_and(|row| self.has_responded(row))
    }

    /// Another node's replication progress.
    pub(super) fn row(&self, node: NodeId) -> Option<&ProgressRow> {
        self.progress.iter().find(|row| row.node == node)
    }

    /// Like [`Self::is_alive`], without the search for the node's row.
    pub(super) fn has_responded(&self, row: &ProgressRow) -> bool {
        row.heard_ms.is_some_and(|at_ms| self.now_ms.saturating_sub(at_ms) < self.alive_ms())
    }

    pub(super) fn candidate_ms(&self) -> u64 {
        self.scale(self.options.candidate_ms)
    }

    /// The longest lease that a leader may hold, plus the clock drift over it.
    pub(super) fn lease_wait_ms(&self) -> u64 {
        let lease_ms = if is_planted(Defect::GrantWithoutWait) { 0 } else { self.lease_ms };
        self.state.timers.scale_longest(lease_ms + self.options.drift_ms)
    }

    /// Until when a shard's next automatic failover is delayed.
    pub(super) fn damped_until_ms(&self, shard: ShardId) -> Option<u64> {
        self.damping.get(&shard)?.held_until_ms(self.now_ms, self.options)
    }
}

/// An action that the controller requests. Decisions are carried out in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    /// Append a command to the Raft log.
    Propose {
        command: Command,
        purpose: Purpose,
    },
    /// Change Raft's voters and learners.
    Reconfigure {
        config: Config,
        asker: Option<RequestId>,
    },
    /// Transfer Raft leadership.
    Transfer(NodeId),
    Send {
        to: NodeId,
        message: Message,
    },
    Answer {
        id: RequestId,
        result: Result<Done, RequestError>,
    },
    Event(Event),
}

/// The reason for a proposal, which determines who is notified of its result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A revocation or a grant; one at a time in each shard.
    Failover(ShardId),
    /// A step of a rebalance; one at a time.
    Rebalance,
    /// A member's request, which is answered when the entry is applied.
    Asked(RequestId),
    /// A node's admission or restart.
    Joining(NodeId),
    /// Maintenance that is proposed again if it is lost.
    Maintenance,
}
