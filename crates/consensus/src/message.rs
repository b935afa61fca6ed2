//! The wire form of Raft's RPCs. A request is retransmitted until its response arrives.

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

use crate::config::Config;
use crate::entry::{Entry, LogPosition, Payload, Snapshot, Term};

/// Higher terms and indexes are rejected, so incrementing one never overflows.
const COUNTER_MAX: u64 = 1 << 62;

/// A request or response between two Raft nodes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Message {
    pub(crate) call: CallId,
    pub(crate) body: Body,
}

/// Matches a response to its request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct CallId {
    /// The term that the requester leads or campaigns for.
    pub(crate) term: Term,
    pub(crate) seq: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Body {
    Request(Request),
    Response(Response),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    PreVote { last: Option<LogPosition> },
    Vote { last: Option<LogPosition>, transfer: bool },
    Append { prev: Option<LogPosition>, entries: Vec<Entry>, commit: Option<LogPosition> },
    Snapshot(Box<Snapshot>),
    Transfer { to: NodeId, last: Option<LogPosition> },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// Answers `PreVote` and `Vote`.
    Voted { vote: Ballot, last: Option<LogPosition>, granted: bool },
    /// An `Append` or `Snapshot` is durable, or a `Transfer` was handled.
    Done,
    /// The follower lacks the entry `prev`.
    Conflict,
    /// The requester has been superseded.
    HigherVote(Ballot),
}

/// The responder's vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) term: Term,
    pub(crate) node: NodeId,
}

impl Message {
    /// The sender's term, if it replicates its log as the leader.
    #[must_use]
    pub fn leader_term(&self) -> Option<Term> {
        matches!(self.body, Body::Request(Request::Append { .. } | Request::Snapshot(_)))
            .then_some(self.call.term)
    }

    /// Checks the preconditions that openraft asserts instead of reporting.
    pub(crate) fn is_well_formed(&self) -> bool {
        let term = self.call.term;
        let fits = |at: LogPosition| at.term <= term && at.index.0 < COUNTER_MAX;
        let is_valid = match &self.body {
            Body::Request(Request::Append { prev, entries, commit }) => {
                let mut before = *prev;
                let follows = |entry: &Entry| {
                    let at = entry.position();
                    before.replace(at).is_some_and(|it| it.index.next() == at.index && it < at)
                        && fits(at)
                        && entry.config().is_none_or(Config::is_well_formed)
                };
                prev.is_none_or(fits) && commit.is_none_or(fits) && entries.iter().all(follows)
            }
            Body::Request(Request::Snapshot(snapshot)) => {
                fits(snapshot.position())
                    && snapshot.config_at.term <= snapshot.term
                    && snapshot.config_at.index <= snapshot.index
                    && snapshot.config.is_well_formed()
            }
            Body::Request(
                Request::PreVote { last }
                | Request::Vote { last, .. }
                | Request::Transfer { last, .. },
            ) => last.is_none_or(fits),
            Body::Response(Response::Voted { vote, .. } | Response::HigherVote(vote)) => {
                vote.term.0 < COUNTER_MAX
            }
            Body::Response(Response::Done | Response::Conflict) => true,
        };
        is_valid && (1..COUNTER_MAX).contains(&term.0)
    }
}

impl Request {
    /// The entries of a leader's log that the request names.
    pub(crate) fn positions(&self) -> impl Iterator<Item = LogPosition> {
        let (named, entries) = match self {
            Request::Append { prev, entries, commit } => ([*prev, *commit], &entries[..]),
            Request::Snapshot(snapshot) => ([Some(snapshot.position()), None], &[][..]),
            Request::PreVote { .. } | Request::Vote { .. } | Request::Transfer { .. } => {
                ([None, None], &[][..])
            }
        };
        named.into_iter().flatten().chain(entries.iter().map(Entry::position))
    }

    /// The size of the commands or snapshot data that the request carries.
    pub(crate) fn payload_bytes(&self) -> usize {
        let command_bytes = |entry: &Entry| match &entry.payload {
            Payload::Command(command) => command.len(),
            Payload::Blank | Payload::Config(_) => 0,
        };
        match self {
            Request::Append { entries, .. } => entries.iter().map(command_bytes).sum(),
            Request::Snapshot(snapshot) => snapshot.data.len(),
            Request::PreVote { .. } | Request::Vote { .. } | Request::Transfer { .. } => 0,
        }
    }
}
