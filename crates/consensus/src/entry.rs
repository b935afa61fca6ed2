//! The durable state: log entries, the snapshot and the vote. See `docs/formats/control.md`.

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

use crate::config::Config;

/// A position in the log. Indexes are consecutive and start at 1.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Index(pub u64);

impl Index {
    /// The position before the first entry.
    pub const ZERO: Index = Index(0);

    /// The following position.
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }
}

/// An election term, which has at most one leader. Terms start at 1.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Term(pub u64);

/// Identifies an entry. Positions are ordered as elections compare logs: by term, then by index.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct LogPosition {
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
}

/// The contents of an entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Payload {
    /// The no-op that every leader appends first.
    Blank,
    /// A command for the caller's state machine.
    Command(Vec<u8>),
    /// A membership change. It takes effect when it is appended.
    Config(Config),
}

/// A log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// Its position in the log.
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    /// Its contents.
    pub payload: Payload,
}

impl Entry {
    /// The entry's term and index.
    #[must_use]
    pub fn position(&self) -> LogPosition {
        LogPosition { term: self.term, index: self.index }
    }

    /// The new configuration, if the entry is a membership change.
    #[must_use]
    pub fn config(&self) -> Option<&Config> {
        match &self.payload {
            Payload::Config(config) => Some(config),
            Payload::Blank | Payload::Command(_) => None,
        }
    }
}

/// The result of applying all entries up to `index`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The last entry covered.
    pub index: Index,
    /// That entry's term.
    pub term: Term,
    /// The membership at that entry.
    pub config: Config,
    /// The entry that introduced `config`, or a later one that the snapshot covers.
    pub config_at: LogPosition,
    /// The caller's encoded state.
    pub data: Vec<u8>,
}

impl Snapshot {
    /// The term and index of the last entry covered.
    #[must_use]
    pub fn position(&self) -> LogPosition {
        LogPosition { term: self.term, index: self.index }
    }
}

/// Raft's `currentTerm` and `votedFor`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HardState {
    /// The highest term seen.
    pub term: Term,
    /// The candidate or leader that this node supports in that term.
    pub vote: Option<NodeId>,
}
