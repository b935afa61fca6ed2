//! Dots and version vectors, for data that several origins write concurrently.
//!
//! See Parker et al., "Detection of Mutual Inconsistency in Distributed Systems" (1983). Here HLC
//! timestamps take the place of counters. An origin's timestamps strictly increase and its records
//! are delivered in order, so the newest timestamp that a replica has from an origin stands for all
//! of that origin's earlier records.

use serde::{Deserialize, Serialize};

use crate::{Hlc, Origin, ShardId, Shards};

/// The usual upper bound on the origins in one shard. It only tunes capacities and searches.
const ORIGINS_TYPICAL: usize = 4;

/// The unique id of a record. Dots are totally ordered by timestamp and then by origin. That order
/// extends causal order, and decides last-write-wins between concurrent writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Dot {
    /// The record's HLC timestamp.
    pub stamp: Hlc,
    /// The origin that wrote the record.
    pub origin: Origin,
}

impl Dot {
    /// The dot of a causally stable write whose metadata was dropped. It is less than all other
    /// dots, and every version vector covers it.
    pub const STABLE: Dot = Dot { stamp: Hlc(0), origin: Origin(0) };

    /// The dot that the same record has in another shard.
    #[inline]
    #[must_use]
    pub fn in_shard(self, shard: ShardId) -> Dot {
        Dot { origin: self.origin.in_shard(shard), ..self }
    }

    /// This dot, and those that its record has in the `others` shards.
    #[inline]
    pub fn and_in(self, others: Shards) -> impl Iterator<Item = Dot> + Clone {
        std::iter::once(self).chain(others.iter().map(move |shard| self.in_shard(shard)))
    }

    /// The inverse of [`Dot::and_in`]: this record's dot in the first of `shards`, and the others.
    ///
    /// # Panics
    /// `shards` is empty.
    #[inline]
    #[must_use]
    pub fn split(self, shards: Shards) -> (Dot, Shards) {
        let first = shards.iter().next().expect("a record has a shard");
        (self.in_shard(first), shards.without(first.into()))
    }
}

/// A set of records, represented by the newest timestamp from each origin.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct VersionVector {
    /// Invariant: origins strictly increase, and no timestamp is 0.
    ends: Vec<(Origin, Hlc)>,
}

impl VersionVector {
    /// The newest timestamp from `origin`, or 0 if there is none.
    #[must_use]
    pub fn end(&self, origin: Origin) -> Hlc {
        self.find(origin).map_or(Hlc(0), |at| self.ends[at].1)
    }

    /// The newest dot of each origin, in order of origin.
    pub fn ends(&self) -> impl ExactSizeIterator<Item = Dot> {
        self.ends.iter().map(|&(origin, stamp)| Dot { stamp, origin })
    }

    /// The address of the entries, for prefetching.
    #[must_use]
    pub fn address(&self) -> *const u8 {
        self.ends.as_ptr().cast()
    }

    /// Whether the set contains the record `dot`.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        dot.stamp <= self.end(dot.origin)
    }

    /// Whether this vector dominates or equals `other`.
    #[must_use]
    pub fn includes(&self, other: &VersionVector) -> bool {
        self.covers_all(other.ends())
    }

    /// The entries that belong to `shards`.
    #[must_use]
    pub fn within(&self, shards: Shards) -> VersionVector {
        let mut ends = Vec::with_capacity(self.ends.len().min(ORIGINS_TYPICAL * shards.len()));
        self.parts(shards).for_each(|part| ends.extend_from_slice(part));
        VersionVector { ends }
    }

    /// Assigns `other.within(shards)`, reusing this vector's allocation.
    pub fn set_within(&mut self, other: &VersionVector, shards: Shards) {
        self.ends.clear();
        other.parts(shards).for_each(|part| self.ends.extend_from_slice(part));
    }

    /// The entries of each run of consecutive shards in `shards`. They are contiguous, because
    /// origins sort by shard first.
    fn parts(&self, shards: Shards) -> impl Iterator<Item = &[(Origin, Hlc)]> {
        let before = |shard| match self.ends.last() {
            _ if shard == 0 => 0,
            Some((last, _)) if last.shard() < ShardId(shard) => self.ends.len(),
            _ => self.ends.partition_point(|(origin, _)| origin.shard() < ShardId(shard)),
        };
        let mut left = shards.bits();
        std::iter::from_fn(move || {
            let first = (left != 0).then(|| left.trailing_zeros())?;
            let after = first + (left >> first).trailing_ones();
            left &= u64::MAX.unbounded_shl(after);
            Some(&self.ends[before(first)..before(after)])
        })
    }

    /// Whether the set contains all `dots`, which must be in order of origin.
    fn covers_all(&self, mut dots: impl Iterator<Item = Dot>) -> bool {
        let mut next = 0;
        dots.all(|dot| {
            let Ok(at) = self.find_near(next, dot.origin) else { return false };
            next = at + 1;
            dot.stamp <= self.ends[at].1
        })
    }

    /// Whether this vector dominates or equals `other` in `shards`.
    #[must_use]
    pub fn includes_within(&self, other: &VersionVector, shards: Shards) -> bool {
        other
            .parts(shards)
            .all(|part| self.covers_all(part.iter().map(|&(origin, stamp)| Dot { stamp, origin })))
    }

    /// Adds `dot`, and with it all earlier records of its origin.
    pub fn advance(&mut self, dot: Dot) {
        if let Some(at) = self.find_among_few(dot.origin) {
            self.ends[at].1 = self.ends[at].1.max(dot.stamp);
        } else if dot.stamp > Hlc(0) {
            self.advance_near(self.ends.len(), dot);
        }
    }

    /// Like `advance`, with a guess of the entry's index. Returns the actual index.
    fn advance_near(&mut self, guess: usize, dot: Dot) -> usize {
        debug_assert!(dot.stamp > Hlc(0), "no entry has timestamp 0");
        let found = self.find_near(guess, dot.origin);
        match found {
            Ok(at) => self.ends[at].1 = self.ends[at].1.max(dot.stamp),
            Err(at) => self.ends.insert(at, (dot.origin, dot.stamp)),
        }
        found.unwrap_or_else(|at| at)
    }

    /// Empties the vector and keeps its allocation.
    pub fn clear(&mut self) {
        self.ends.clear();
    }

    /// Takes the pointwise maximum with `other`.
    pub fn join(&mut self, other: &VersionVector) {
        other.ends().fold(0, |next, end| self.advance_near(next, end) + 1);
    }

    /// Takes the pointwise minimum with `other` in `shards`. Entries of other shards are unchanged.
    pub fn meet(&mut self, other: &VersionVector, shards: Shards) {
        let within = self.ends.iter_mut().filter(|(origin, _)| shards.has(origin.shard()));
        for (origin, stamp) in within {
            *stamp = other.end(*origin).min(*stamp);
        }
        self.ends.retain(|&(_, stamp)| stamp > Hlc(0));
    }

    /// Finds an origin like a binary search, but tries `guess` and the end first. Vectors mostly
    /// have the same origins and are built in order, so a search is rarely needed.
    fn find_near(&self, guess: usize, origin: Origin) -> Result<usize, usize> {
        match self.ends.get(guess) {
            Some((there, _)) if *there == origin => Ok(guess),
            None if self.ends.last().is_none_or(|(last, _)| *last < origin) => Err(self.ends.len()),
            _ => self.find(origin),
        }
    }

    #[inline]
    fn find(&self, origin: Origin) -> Result<usize, usize> {
        self.find_among_few(origin).map_or_else(|| self.search(origin), Ok)
    }

    /// Finds an origin by a linear search, unless there are many.
    #[inline]
    fn find_among_few(&self, origin: Origin) -> Option<usize> {
        let is_short = self.ends.len() <= ORIGINS_TYPICAL;
        is_short.then(|| self.ends.iter().position(|(there, _)| *there == origin))?
    }

    fn search(&self, origin: Origin) -> Result<usize, usize> {
        self.ends.binary_search_by_key(&origin, |&(origin, _)| origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Epoch, RegionId};

    fn vector(ends: &[(u32, u64)]) -> VersionVector {
        let mut vector = VersionVector::default();
        ends.iter().for_each(|&(origin, stamp)| vector.advance(dot(origin, stamp)));
        vector
    }

    fn dot(origin: u32, stamp: u64) -> Dot {
        Dot { stamp: Hlc(stamp), origin: Origin(origin) }
    }

    #[test]
    fn the_last_record_of_an_origin_covers_all_earlier_ones() {
        let vector = vector(&[(2, 7), (1, 9), (2, 5)]);
        assert!(vector.covers(dot(2, 7)) && vector.covers(dot(2, 6)) && vector.covers(dot(1, 9)));
        assert!(!vector.covers(dot(2, 8)) && !vector.covers(dot(3, 1)));
        assert!(vector.covers(Dot::STABLE) && VersionVector::default().covers(Dot::STABLE));
    }

    #[test]
    fn join_is_the_union_and_meet_is_the_intersection() {
        let (a, b) = (vector(&[(1, 9), (2, 3)]), vector(&[(1, 4), (3, 8)]));
        let (mut join, mut meet) = (a.clone(), a.clone());
        join.join(&b);
        meet.meet(&b, Shards::ALL);
        assert_eq!(join, vector(&[(1, 9), (2, 3), (3, 8)]));
        assert_eq!(meet, vector(&[(1, 4)]));
        assert!(join.includes(&a) && join.includes(&b) && a.includes(&meet) && b.includes(&meet));
        assert!(!a.includes(&b) && !b.includes(&a));
    }

    #[test]
    fn all_small_clocks_compare_as_their_records_do() {
        let origins = [(0, 1), (1, 1), (1, 2), (2, 1), (32, 1)]
            .map(|(shard, of)| Origin(of).in_shard(ShardId(shard)));
        let of_digits = |number: u64| {
            let end = |at: u32| (origins[at as usize].0, number / 3u64.pow(at) % 3);
            vector(&[3, 0, 4, 1, 2].map(end))
        };
        let clocks: Vec<VersionVector> = (0..243).map(of_digits).collect();
        for (a, b) in clocks.iter().flat_map(|a| clocks.iter().map(move |b| (a, b))) {
            let mut join = a.clone();
            join.join(b);
            assert_eq!(join, vector(&origins.map(|it| (it.0, a.end(it).max(b.end(it)).0))));
            for shards in [0, 1, 2, 0b101, 0b110, 1 << 32, u64::MAX].map(Shards::of_bits) {
                let within = || b.ends().filter(|end| shards.has(end.origin.shard()));
                assert!(b.within(shards).ends().eq(within()));
                assert_eq!(a.includes_within(b, shards), within().all(|end| a.covers(end)));
            }
        }
    }

    #[test]
    fn shards_are_independent() {
        let [one, two] = [1, 2].map(|shard| Origin(9).in_shard(ShardId(shard)));
        let mut vector = VersionVector::default();
        [(Origin(9), 3), (one, 5), (two, 7)].into_iter().for_each(|(origin, stamp)| {
            vector.advance(Dot { stamp: Hlc(stamp), origin });
        });
        let part = vector.within(Shards::COMMON.with(ShardId(2).into()));
        assert_eq!([Origin(9), one, two].map(|origin| part.end(origin).0), [3, 0, 7]);
        assert!(part.includes_within(&vector, ShardId(2).into()) && !part.includes(&vector));
        vector.meet(&VersionVector::default(), ShardId(1).into());
        assert_eq!(vector, part);
        assert_eq!((two.shard(), two.region(), two.epoch()), (ShardId(2), RegionId(9), Epoch(0)));
    }
}
