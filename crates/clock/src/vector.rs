//! Clocks of shards that several origins write at once: which records of which origin somebody holds.
//!
//! A record is named by its [`Dot`]: when it was made, and where. The stamps of one origin strictly increase and its
//! records travel in their order, so the last one that somebody holds tells all that he holds. Version vectors are
//! those of Parker et al., "Detection of Mutual Inconsistency in Distributed Systems" (1983), with stamps for counters.

use crate::{Hlc, Origin, ShardId, Shards};

/// So many origins a shard has as a rule, or fewer.
const FEW: usize = 4;

/// The name of a record among all of its shard. Ordered by time, so that the greater of two was made later or, of two
/// that nobody had seen both of, is the one that everybody takes for the later one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Dot {
    /// When it was made.
    pub stamp: Hlc,
    /// Who made it.
    pub origin: Origin,
}

impl Dot {
    /// Before all records: the name of what everybody has long known.
    pub const STABLE: Dot = Dot { stamp: Hlc(0), origin: Origin(0) };
}

/// How far somebody holds the records of each origin.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct VersionVector {
    /// The last record of each origin, ascending by origin. Invariant: no stamp is 0.
    ends: Vec<(Origin, Hlc)>,
}

impl VersionVector {
    /// The stamp of the last record of an origin; 0 if there is none.
    #[must_use]
    pub fn end(&self, origin: Origin) -> Hlc {
        self.place(origin).map_or(Hlc(0), |at| self.ends[at].1)
    }

    /// The last record that is held of each origin, ascending by origin.
    pub fn ends(&self) -> impl ExactSizeIterator<Item = Dot> {
        self.ends.iter().map(|&(origin, stamp)| Dot { stamp, origin })
    }

    /// Where its memory lies, for who fetches that ahead.
    #[must_use]
    pub fn address(&self) -> *const u8 {
        self.ends.as_ptr().cast()
    }

    /// Whether it holds a record.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        dot.stamp <= self.end(dot.origin)
    }

    /// Whether it holds all that another one holds.
    #[must_use]
    pub fn includes(&self, other: &VersionVector) -> bool {
        self.covers_all(other.ends())
    }

    /// What of it is about some shards.
    #[must_use]
    pub fn within(&self, shards: Shards) -> VersionVector {
        let mut ends = Vec::with_capacity(self.ends.len().min(FEW * shards.len()));
        self.parts(shards).for_each(|part| ends.extend_from_slice(part));
        VersionVector { ends }
    }

    /// Becomes what of another one is about some shards, in the memory that it has.
    pub fn set_within(&mut self, other: &VersionVector, shards: Shards) {
        self.ends.clear();
        other.parts(shards).for_each(|part| self.ends.extend_from_slice(part));
    }

    /// The ends of each run of neighbours among some shards. Origins are in the order of their shards.
    fn parts(&self, shards: Shards) -> impl Iterator<Item = &[(Origin, Hlc)]> {
        let before = |shard| match self.ends.last() {
            _ if shard == 0 => 0,
            Some((last, _)) if last.shard() < ShardId(shard) => self.ends.len(),
            _ => self.ends.partition_point(|(origin, _)| origin.shard() < ShardId(shard)),
        };
        let mut left = shards.bits();
        std::iter::from_fn(move || {
            let first = (left != 0).then(|| left.trailing_zeros())?;
            let behind = first + (left >> first).trailing_ones();
            left &= u64::MAX.unbounded_shl(behind);
            Some(&self.ends[before(first)..before(behind)])
        })
    }

    /// Whether it holds all of these records, which ascend by origin.
    fn covers_all(&self, mut dots: impl Iterator<Item = Dot>) -> bool {
        let mut next = 0;
        dots.all(|dot| {
            let Ok(at) = self.place_near(next, dot.origin) else { return false };
            next = at + 1;
            dot.stamp <= self.ends[at].1
        })
    }

    /// Whether it holds all that another one holds of some shards.
    #[must_use]
    pub fn includes_within(&self, other: &VersionVector, shards: Shards) -> bool {
        other
            .parts(shards)
            .all(|part| self.covers_all(part.iter().map(|&(origin, stamp)| Dot { stamp, origin })))
    }

    /// Holds a record as well, and those that its origin made before.
    pub fn advance(&mut self, dot: Dot) {
        if dot.stamp > Hlc(0) {
            self.advance_near(self.ends.len(), dot);
        }
    }

    /// The same with a guess of its place, which is returned.
    fn advance_near(&mut self, guess: usize, dot: Dot) -> usize {
        let place = self.place_near(guess, dot.origin);
        match place {
            Ok(at) => self.ends[at].1 = self.ends[at].1.max(dot.stamp),
            Err(at) => self.ends.insert(at, (dot.origin, dot.stamp)),
        }
        place.unwrap_or_else(|at| at)
    }

    /// Holds nothing any more, and keeps its memory.
    pub fn clear(&mut self) {
        self.ends.clear();
    }

    /// Holds what either holds.
    pub fn join(&mut self, other: &VersionVector) {
        other.ends().fold(0, |next, end| self.advance_near(next, end) + 1);
    }

    /// Holds what both hold of some shards, and of others what it held.
    pub fn meet(&mut self, other: &VersionVector, shards: Shards) {
        let within = self.ends.iter_mut().filter(|(origin, _)| shards.has(origin.shard()));
        for (origin, stamp) in within {
            *stamp = other.end(*origin).min(*stamp);
        }
        self.ends.retain(|&(_, stamp)| stamp > Hlc(0));
    }

    /// Clocks mostly have the same origins, and are made in their order: so there is seldom need to search.
    fn place_near(&self, guess: usize, origin: Origin) -> Result<usize, usize> {
        match self.ends.get(guess) {
            Some((there, _)) if *there == origin => Ok(guess),
            None if self.ends.last().is_none_or(|(last, _)| *last < origin) => Err(self.ends.len()),
            _ => self.place(origin),
        }
    }

    #[inline]
    fn place(&self, origin: Origin) -> Result<usize, usize> {
        if self.ends.len() <= FEW
            && let Some(at) = self.ends.iter().position(|(there, _)| *there == origin)
        {
            return Ok(at);
        }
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
    fn the_last_record_of_an_origin_stands_for_all_before() {
        let vector = vector(&[(2, 7), (1, 9), (2, 5)]);
        assert!(vector.covers(dot(2, 7)) && vector.covers(dot(2, 6)) && vector.covers(dot(1, 9)));
        assert!(!vector.covers(dot(2, 8)) && !vector.covers(dot(3, 1)));
        assert!(vector.covers(Dot::STABLE) && VersionVector::default().covers(Dot::STABLE));
    }

    #[test]
    fn a_join_holds_what_either_holds_and_a_meet_what_both_hold() {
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
    fn shards_do_not_concern_each_other() {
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
