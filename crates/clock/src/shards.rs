//! Sets of shards, for leaderless clusters in which a node stores only some of the keys.
//!
//! A record belongs to one data shard or to the [common](Shards::COMMON) shard. Each shard has its
//! own [origins](crate::Origin) and thus its own entries in a version vector, so shards replicate
//! independently of each other.

use crate::ShardId;

/// The number of data shards. Their ids start at 1.
pub const SHARDS: u32 = 32;

/// A set of shards, as a bitmap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Shards(u64);

impl Shards {
    /// The empty set.
    pub const NONE: Shards = Shards(0);
    /// Shard 0, which holds the metadata that every node stores.
    pub const COMMON: Shards = Shards(1);
    /// All data shards.
    pub const DATA: Shards = Shards(((1 << SHARDS) - 1) << 1);
    /// The common shard and all data shards.
    pub const ALL: Shards = Shards(Shards::COMMON.0 | Shards::DATA.0);

    /// The set in which bit `n` stands for shard `n`. Bits of shards that do not exist are ignored.
    #[must_use]
    pub const fn of_bits(bits: u64) -> Shards {
        Shards(bits & Shards::ALL.0)
    }

    /// The inverse of [`Shards::of_bits`].
    #[must_use]
    pub fn bits(self) -> u64 {
        self.0
    }

    /// Whether the set contains `shard`.
    #[inline]
    #[must_use]
    pub fn has(self, shard: ShardId) -> bool {
        self.includes(shard.into())
    }

    /// Whether `others` is a subset of this set.
    #[inline]
    #[must_use]
    pub fn includes(self, others: Shards) -> bool {
        others.0 & !self.0 == 0
    }

    /// The union.
    #[inline]
    #[must_use]
    pub fn with(self, others: Shards) -> Shards {
        Shards(self.0 | others.0)
    }

    /// The intersection.
    #[inline]
    #[must_use]
    pub fn among(self, others: Shards) -> Shards {
        Shards(self.0 & others.0)
    }

    /// The difference.
    #[inline]
    #[must_use]
    pub fn without(self, others: Shards) -> Shards {
        Shards(self.0 & !others.0)
    }

    /// The number of shards in the set.
    #[must_use]
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Whether the set is empty.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The shards in ascending order.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = ShardId> + Clone {
        let mut left = self.0;
        std::iter::from_fn(move || {
            let shard = (left != 0).then(|| ShardId(left.trailing_zeros()));
            left &= left.wrapping_sub(1);
            shard
        })
    }
}

impl From<ShardId> for Shards {
    #[inline]
    fn from(shard: ShardId) -> Shards {
        Shards(1 << shard.0.min(63))
    }
}

impl FromIterator<ShardId> for Shards {
    fn from_iter<I: IntoIterator<Item = ShardId>>(shards: I) -> Shards {
        shards.into_iter().fold(Shards::NONE, |all, shard| all.with(shard.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_of_shards() {
        let some: Shards = [ShardId(3), ShardId(1), ShardId(SHARDS)].into_iter().collect();
        assert_eq!(some.iter().map(|shard| shard.0).collect::<Vec<_>>(), [1, 3, SHARDS]);
        assert!(some.has(ShardId(3)) && !some.has(ShardId(2)) && !some.has(ShardId(0)));
        assert!(Shards::DATA.includes(some) && !some.includes(Shards::DATA));
        assert_eq!(some.with(Shards::COMMON).without(some), Shards::COMMON);
        assert_eq!((Shards::DATA.len(), Shards::ALL.len()), (32, 33));
        assert_eq!(Shards::of_bits(u64::MAX), Shards::ALL);
        assert!(some.among(Shards::COMMON).is_empty());
    }
}
