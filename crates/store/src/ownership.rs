//! Which shards a replica stores, when a leaderless cluster does not keep every key on every node.

use trefoil_clock::Shards;

/// The shards that a replica stores under partial replication.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShardOwnership {
    /// Shards that it serves to clients.
    pub serves: Shards,
    /// Shards that are moving to it: merged, but not yet served.
    pub takes: Shards,
    /// Shards whose records it only logs, for hinted handoff to unavailable replicas.
    pub keeps: Shards,
}

impl ShardOwnership {
    /// The shards whose records are merged into its keyspace.
    #[must_use]
    pub fn merges(self) -> Shards {
        self.serves.with(self.takes)
    }

    /// All shards that it receives, including the common shard.
    #[must_use]
    pub fn all(self) -> Shards {
        self.merges().with(self.keeps).with(Shards::COMMON)
    }
}
