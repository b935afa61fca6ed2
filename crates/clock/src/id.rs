//! Newtypes over the integers that identify nodes, shards, origins, epochs and records.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A node's id. It is random, stored on disk and never reused: a node that loses its disk rejoins
/// with a new one (safety rule 4).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NodeId(pub u128);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A cluster's id, chosen at random when its first data directory is created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// The low 32 bits of the ids that release 0.5.0 and later create.
    const TAG: u32 = 0x7ef0_1105;

    /// The id of a new cluster: 96 bits of `random`, and a tag that earlier releases did not set.
    #[must_use]
    pub fn tagged(random: u128) -> ClusterId {
        ClusterId((random & !u128::from(u32::MAX)) | u128::from(Self::TAG))
    }

    /// Whether release 0.5.0 or later created the cluster.
    #[must_use]
    pub fn is_tagged(self) -> bool {
        self == ClusterId::tagged(self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The owner of a log or snapshot file. A node rejects files of another node or cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The node.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
}

/// A partition of the keys with its own sequence of records. In single-leader mode it is a leader
/// with its followers; in leaderless mode it is one of the [`SHARDS`](crate::SHARDS) partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ShardId(pub u32);

/// The source of a sequence of records. Single-leader mode has only [`Origin::LEADER`]. The other
/// modes have one origin for each region, epoch and shard, packed as 6 bits of shard, 18 of epoch
/// and 8 of region.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Origin(pub u32);

impl Origin {
    /// The origin of all records in single-leader mode. Its LSNs continue across epochs.
    pub const LEADER: Origin = Origin(0);

    /// The origin of a region's leader in `epoch`, for the common shard.
    ///
    /// # Panics
    /// If the region is 256 or more, or the epoch is 2^18 or more.
    #[must_use]
    pub fn of_region(region: RegionId, epoch: Epoch) -> Origin {
        assert!(
            region.0 < 1 << EPOCH_SHIFT && epoch.0 < 1 << (SHARD_SHIFT - EPOCH_SHIFT),
            "region {} has no epoch {epoch}",
            region.0
        );
        Origin(((epoch.0 as u32) << EPOCH_SHIFT) | region.0)
    }

    /// The origin of the same region and epoch in `shard`. Origins sort by shard first.
    #[inline]
    #[must_use]
    pub fn in_shard(self, shard: ShardId) -> Origin {
        Origin((shard.0 << SHARD_SHIFT) | (self.0 & ((1 << SHARD_SHIFT) - 1)))
    }

    /// The shard of this origin's records.
    #[inline]
    #[must_use]
    pub fn shard(self) -> ShardId {
        ShardId(self.0 >> SHARD_SHIFT)
    }

    /// The epoch of the region's leader.
    #[must_use]
    pub fn epoch(self) -> Epoch {
        Epoch(u64::from(self.in_shard(ShardId(0)).0 >> EPOCH_SHIFT))
    }

    /// The region that writes this origin's records.
    #[must_use]
    pub fn region(self) -> RegionId {
        RegionId(self.0 & ((1 << EPOCH_SHIFT) - 1))
    }
}

/// The bit offsets of the epoch and the shard in an [`Origin`].
const EPOCH_SHIFT: u32 = 8;
const SHARD_SHIFT: u32 = 26;

/// A region, or a node in leaderless mode: a replica that accepts writes independently. Ids start
/// at 0.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize,
)]
pub struct RegionId(pub u32);

/// One node's period as leader, like a Raft term. Epochs start at 1; 0 means "none yet".
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The epoch after this one.
    #[must_use]
    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

/// A log sequence number within one shard and origin. LSNs start at 1 and have no gaps; 0 means
/// "before the first record".
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The position before the first record.
    pub const ZERO: Lsn = Lsn(0);

    /// The position after this one.
    #[must_use]
    pub fn next(self) -> Lsn {
        Lsn(self.0 + 1)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
