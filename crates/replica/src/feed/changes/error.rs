//! Why the feed cannot continue.

use thiserror::Error;
use trefoil_clock::NodeId;
use trefoil_wire::refusal::Code;

const START_OVER: &str = "start again with SNAPSHOT";

/// An error reply of CHANGES.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FeedError {
    /// The same cursor may work later, or on another node.
    #[error("TRYAGAIN {0}")]
    Unavailable(String),
    /// The changes after the cursor are gone.
    #[error("GAP {0}; {START_OVER}")]
    Gap(String),
    /// The cursor covers changes that were discarded.
    #[error("LOSTBRANCH {0}; {START_OVER}")]
    LostBranch(String),
    /// The cursor needs a shard that this node does not know. It is a gap unless the node learns
    /// of the shard soon.
    #[error("GAP shard {0} has left the cluster with unread changes; {START_OVER}")]
    NoShard(u32),
    /// The request makes no sense in this cluster.
    #[error("ERR {0}")]
    Invalid(String),
    /// The reader's permissions have changed during the command.
    #[error("NOPERM this user may no longer read the changes feed")]
    Denied,
    /// The key after INTO has another type.
    #[error("WRONGTYPE the key after INTO exists and is not a stream")]
    NotStream,
}

impl FeedError {
    /// Reads another node's error reply, or the reason why it gave none.
    #[must_use]
    pub fn of_reply(node: NodeId, text: &str) -> FeedError {
        let cause = text.split_once(' ').map_or("", |(_, cause)| cause);
        let cause = cause.trim_end_matches(START_OVER).trim_end_matches("; ").to_owned();
        match Code::of(text) {
            Some(Code::Gap) => FeedError::Gap(cause),
            Some(Code::LostBranch) => FeedError::LostBranch(cause),
            Some(Code::TryAgain) => FeedError::Unavailable(cause),
            Some(Code::Err) if cause.starts_with("the cursor") => FeedError::Invalid(cause),
            _ => FeedError::Unavailable(format!("node {node} did not send its changes: {text}")),
        }
    }

    /// Whether repeating the request may help.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, FeedError::Unavailable(_) | FeedError::NoShard(_))
    }

    /// The error to report if another replica has failed before. That a further replica's log is
    /// too short must not hide the cause of an earlier gap.
    pub(super) fn after(self, earlier: Option<FeedError>) -> FeedError {
        let has_cause =
            |it: &FeedError| matches!(it, FeedError::Gap(_)) && self == Self::short_log();
        earlier.filter(|it| it.is_transient() || has_cause(it)).unwrap_or(self)
    }

    pub(super) fn short_log() -> FeedError {
        FeedError::Gap("this replica's log does not reach back to the cursor".into())
    }

    pub(super) fn rolled_back() -> FeedError {
        FeedError::LostBranch("the data has gone back to a copy from before the cursor".into())
    }

    pub(super) fn foreign() -> FeedError {
        FeedError::Invalid("the cursor belongs to another cluster".into())
    }
}

impl From<trefoil_store::record::DecodeError> for FeedError {
    fn from(error: trefoil_store::record::DecodeError) -> FeedError {
        FeedError::Unavailable(format!("a log record is malformed ({error}); use another node"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chance_to_retry_or_the_cause_of_a_gap_is_reported_in_any_order() {
        let ranked = [
            FeedError::Unavailable("down".into()),
            FeedError::Gap("cause".into()),
            FeedError::short_log(),
        ];
        for (first, second) in [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)] {
            let reported = ranked[second].clone().after(Some(ranked[first].clone()));
            assert_eq!(reported, ranked[first.min(second)]);
        }
    }
}
