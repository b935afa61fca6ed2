//! The slots for which each shard has a complete copy of a Redis Cluster's keys.
//!
//! Each shard's leader keeps its own catalog entry, and the entries spread to all shards. A cutover
//! checks them before it begins, and again once every shard has confirmed it.

use trefoil_clock::ShardId;
use trefoil_store::catalog::Change;

use super::Slots;

/// One shard's entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Coverage {
    /// [`super::Source::since_ms`] of the source that it describes.
    pub since_ms: u64,
    /// False once the shard has cut over.
    pub is_following: bool,
    /// The slots that have finished their full sync.
    pub slots: Slots,
}

impl Coverage {
    pub(crate) fn name(shard: ShardId) -> Vec<u8> {
        format!("source.{}", shard.0).into()
    }

    /// The catalog change that stores it.
    #[must_use]
    pub fn change(&self, shard: ShardId) -> Change {
        let state = if self.is_following { "following" } else { "ended" };
        let value = format!("{} {state} {}", self.since_ms, self.slots);
        Change { name: Coverage::name(shard), value: Some(value.into()) }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Coverage> {
        let [since_ms, state, slots] = super::words(bytes)?;
        Some(Coverage {
            since_ms: since_ms.parse().ok()?,
            is_following: state == "following",
            slots: slots.parse().ok()?,
        })
    }
}

/// A REPLICAOF NO ONE that has not got its final reply. It is in every shard's catalog, so that any
/// leader can finish it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cutover {
    /// [`super::Source::since_ms`] of the source.
    pub since_ms: u64,
    /// The time of the command, in Unix milliseconds.
    pub at_ms: u64,
}

impl Cutover {
    /// The name of its catalog entry.
    pub const NAME: &[u8] = b"source.cutover";

    /// The catalog change that stores or deletes it.
    #[must_use]
    pub fn change(cutover: Option<Cutover>) -> Change {
        let value = cutover.map(|it| format!("{} {}", it.since_ms, it.at_ms).into());
        Change { name: Cutover::NAME.into(), value }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Cutover> {
        let [since_ms, at_ms] = super::words(bytes)?;
        Some(Cutover { since_ms: since_ms.parse().ok()?, at_ms: at_ms.parse().ok()? })
    }
}
