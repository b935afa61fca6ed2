//! Newtypes over the integers that identify nodes, shards, origins, epochs and records.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A node's identity: random, kept on disk, never reused. A node that lost its disk is a new node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NodeId(pub u128);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A cluster's identity: random, drawn when its first node is formatted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Whose log or snapshot a file is. A file of another node or cluster is refused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The node.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
}

/// A run of slots with its own replica set, epoch, LSNs and clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ShardId(pub u32);

/// Who numbers records: in a single-leader shard the leader's seat, always [`Origin::LEADER`]; where several regions write,
/// who leads one of them in an epoch, for each shard by itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Origin(pub u32);

impl Origin {
    /// The seat of a single-leader shard's leader; its LSNs run on over epochs.
    pub const LEADER: Origin = Origin(0);

    /// Who leads a region in this epoch of it, for what is common to all shards.
    ///
    /// # Panics
    /// If the region has a number above 255, or the epoch one above 2^18.
    #[must_use]
    pub fn of_region(region: RegionId, epoch: Epoch) -> Origin {
        assert!(
            region.0 < 1 << EPOCH_SHIFT && epoch.0 < 1 << (SHARD_SHIFT - EPOCH_SHIFT),
            "region {} has no epoch {epoch}",
            region.0
        );
        Origin(((epoch.0 as u32) << EPOCH_SHIFT) | region.0)
    }

    /// The same one for a shard. Origins are in the order of their shards.
    #[inline]
    #[must_use]
    pub fn in_shard(self, shard: ShardId) -> Origin {
        Origin((shard.0 << SHARD_SHIFT) | (self.0 & ((1 << SHARD_SHIFT) - 1)))
    }

    /// The shard that such an origin numbers records of.
    #[inline]
    #[must_use]
    pub fn shard(self) -> ShardId {
        ShardId(self.0 >> SHARD_SHIFT)
    }

    /// The epoch in which such an origin leads its region.
    #[must_use]
    pub fn epoch(self) -> Epoch {
        Epoch(u64::from(self.in_shard(ShardId(0)).0 >> EPOCH_SHIFT))
    }

    /// The region that such an origin leads.
    #[must_use]
    pub fn region(self) -> RegionId {
        RegionId(self.0 & ((1 << EPOCH_SHIFT) - 1))
    }
}

/// Where the epoch begins in such an origin, above the region, and the shard above that.
const EPOCH_SHIFT: u32 = 8;
const SHARD_SHIFT: u32 = 26;

/// A region: nodes with one leader, whose clients write without asking other regions. Counts from 0.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize,
)]
pub struct RegionId(pub u32);

/// A leadership generation of a shard. Starts at 1; 0 means "none yet".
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

/// A position in one `(shard, origin)` sequence. Dense, from 1; 0 means "before the first record".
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
