//! The side effects that the caller carries out, and the reasons for refusing a request.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use trefoil_clock::NodeId;

use crate::entry::{Entry, HardState, Index, Snapshot};
use crate::message::Message;

/// The sequence number of a write, starting at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Ticket(pub u64);

/// An atomic change of the durable state. The fields apply in order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Write {
    /// The new term and vote.
    pub hard: Option<HardState>,
    /// Replaces the previous snapshot and all entries up to its index.
    pub snapshot: Option<Snapshot>,
    /// Discards this entry and all later ones.
    pub truncate_from: Option<Index>,
    /// Entries to append.
    pub entries: Vec<Entry>,
}

impl Write {
    /// Whether the write changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Write { hard, snapshot, truncate_from, entries } = self;
        hard.is_none() && snapshot.is_none() && truncate_from.is_none() && entries.is_empty()
    }
}

/// A node's role in the current term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A follower, learner or candidate.
    Follower {
        /// The leader, if it has sent a message within the election timeout.
        leader: Option<NodeId>,
    },
    /// The leader.
    Leader,
}

/// A side effect. The caller carries them out in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Send a message. It may be lost, duplicated or reordered.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Write and sync in ticket order, then call `Raft::on_persisted`.
    Persist {
        /// Identifies the write.
        ticket: Ticket,
        /// The change.
        write: Write,
    },
    /// Apply committed entries. After a restart, the entries after the snapshot are delivered
    /// again.
    Commit(Vec<Entry>),
    /// Replace the state machine's contents.
    Install(Snapshot),
    /// The role or the term has changed.
    Role(Role),
}

/// Why a proposal, membership change, leadership transfer or compaction had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Refused {
    /// Only the leader takes this request.
    #[error("this node does not lead the control plane")]
    NotLeader,
    /// A leadership transfer is in progress.
    #[error("leadership of the control plane is being handed over")]
    Transferring,
    /// The command or snapshot exceeds its limit in `Options`.
    #[error("the command or snapshot is too large")]
    TooLarge,
    /// The limit on uncommitted entries is reached.
    #[error("too many commands are not committed yet")]
    Full,
    /// The previous membership change, or the leader's first entry, is not committed yet.
    #[error("another membership change is in progress")]
    Pending,
    /// The membership would stay the same.
    #[error("this configuration is already in effect")]
    Unchanged,
    /// There is no voter, or a node is both voter and learner.
    #[error("invalid membership configuration")]
    BadConfig,
    /// A new voter has to catch up as a learner first.
    #[error("{0} has not caught up yet")]
    NotCaughtUp(NodeId),
    /// Too few voters have responded recently.
    #[error("the reachable voters would not form a majority")]
    NoQuorum,
    /// Too few of the new voters have responded since the change was first asked for.
    #[error("the new voters have not responded yet")]
    Unconfirmed,
    /// The target of a leadership transfer is this node or no voter.
    #[error("leadership can only be transferred to another voter")]
    NotVoter,
    /// The snapshot is not at the last committed entry, or one exists there already.
    #[error("the snapshot is out of date")]
    Stale,
}
