//! Read-only views of a node.

use std::fmt;

use trefoil_clock::NodeId;

use super::Raft;
use crate::action::Role;
use crate::config::{Config, Quorum};
use crate::entry::{Index, Term};

/// A follower's replication progress, as the leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProgressRow {
    /// The follower.
    pub node: NodeId,
    /// Whether it votes.
    pub is_voter: bool,
    /// Its disk matches the leader's log up to here. Zero until a match is found.
    pub matched: Index,
    /// When it last responded in this term.
    pub heard_ms: Option<u64>,
}

impl Raft {
    /// This node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.options.node
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.log.borrow().hard.term
    }

    /// The current role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.reported.1
    }

    /// This node if it leads, or the leader that has contacted it within the election timeout.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match self.role() {
            Role::Follower { leader } => leader,
            Role::Leader => Some(self.options.node),
        }
    }

    /// Whether this node leads. Another node may already lead a later term.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leadership.is_some()
    }

    /// Whether this node leads and has delivered every entry that earlier leaders committed.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.is_leader() && self.log.borrow().applied.is_some_and(|at| at.term == self.term())
    }

    /// The target of the leadership transfer in progress.
    #[must_use]
    pub fn transferring_to(&self) -> Option<NodeId> {
        self.leadership.as_ref()?.transfer.map(|(to, _)| to)
    }

    /// The newest membership in the log, committed or not.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// A number that changes whenever [`Raft::config`] does, and is cheaper to compare.
    #[must_use]
    pub fn config_changes(&self) -> u64 {
        self.config_changes
    }

    /// The entry with the last committed membership.
    #[must_use]
    pub fn configured_at(&self) -> Index {
        self.log.borrow().applied_config.as_ref().map_or(Index::ZERO, |(at, _)| at.index)
    }

    /// The quorum rule of [`Raft::config`].
    #[must_use]
    pub fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    /// Whether [`Raft::config`] is committed and not joint.
    #[must_use]
    pub fn is_config_committed(&self) -> bool {
        self.is_config_applied && self.config.outgoing.is_empty()
    }

    /// The last entry delivered to the caller as committed.
    #[must_use]
    pub fn committed(&self) -> Index {
        self.log.borrow().applied.unwrap_or_default().index
    }

    /// The last entry, synced or not.
    #[must_use]
    pub fn last(&self) -> Index {
        self.log.borrow().last()
    }

    /// The last synced entry.
    #[must_use]
    pub fn durable(&self) -> Index {
        self.log.borrow().durable
    }

    /// How long this node's recent syncs took.
    #[must_use]
    pub fn sync_ms(&self) -> u64 {
        self.pacing.sync_ms()
    }

    /// How long the sync in progress has taken so far; 0 if there is none.
    #[must_use]
    pub fn unsynced_ms(&self, now_ms: u64) -> u64 {
        self.pacing.unsynced_ms(now_ms)
    }

    /// The last entry that the snapshot covers.
    #[must_use]
    pub fn snapshot_index(&self) -> Index {
        self.log.borrow().snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index)
    }

    /// The progress of all other members. Empty unless this node leads.
    #[must_use]
    pub fn progress(&self) -> &[ProgressRow] {
        self.leadership.as_ref().map_or(&[], |leadership| &leadership.progress)
    }
}

impl fmt::Debug for Raft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Raft")
            .field("node", &self.node())
            .field("term", &self.term())
            .field("role", &self.role())
            .field("config", &self.config)
            .field("committed", &self.committed())
            .field("last", &self.last())
            .finish_non_exhaustive()
    }
}
