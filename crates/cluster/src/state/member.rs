//! A member: a node that belongs to the cluster, whether it is reachable or not.

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

use super::Addresses;

/// What a node does for the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MemberKind {
    /// It holds data, and may vote.
    Data,
    /// It votes only: for sites with two data nodes (pitfall 31).
    Witness,
}

/// Where a node stands.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Place {
    /// Far apart: a leader is not looked for in another one unless a person says so.
    pub region: String,
    /// May fail together.
    pub zone: String,
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Its name, never used again for another.
    pub node: NodeId,
    /// Rises with each start of its process.
    pub generation: u64,
    /// What it does.
    pub kind: MemberKind,
    /// Where it is reached.
    pub addresses: Addresses,
    /// Where it stands.
    pub place: Place,
}

/// The number of a node's next start, above that of the one before. As it also tells the time, a disk that is
/// put back to what it was does not use a number again: what was said to the later start is not meant for it.
#[must_use]
pub fn next_generation(before: u64, unix_ms: u64) -> u64 {
    (before + 1).max(unix_ms)
}
