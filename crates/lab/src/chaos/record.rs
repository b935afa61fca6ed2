//! The history of client requests and replies, which is checked and saved in
//! `target/chaos/<seed>.jsonl`.

use serde::{Deserialize, Serialize};
use trefoil_check::Operation;

/// The consistency level that an operation expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum View {
    /// Linearizable: all clients see the leader's single order.
    Linear,
    /// Session consistency, on any node.
    Session,
    /// Bounded staleness, on a follower.
    Bounded {
        /// The maximum staleness in milliseconds.
        ms: u64,
    },
    /// A multi-key read on a follower, which must see a single point in time.
    Moment,
}

/// One operation of the history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) view: View,
    /// A number shared by all operations of one EXEC.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(super) transaction: Option<u64>,
    pub(super) operation: Operation,
}
