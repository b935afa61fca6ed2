//! Random sampling for SPOP, SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.

use std::collections::BTreeSet;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};
use trefoil_store::txn::Txn;

use crate::call::Call;
use crate::error::CommandError;

/// The largest count for a reply of pairs: half the range of a `long`, as in Redis.
const COUNT_MAX: i64 = i64::MAX / 2;

/// Samples indexes. It has its own generator because a collection view borrows the transaction.
pub(crate) struct Sampler(SplitMix64);

impl Sampler {
    pub(crate) fn new(txn: &mut Txn<'_>) -> Sampler {
        Sampler(SplitMix64::seed_from_u64(u64::from(txn.random()) << 32 | u64::from(txn.random())))
    }

    /// Returns an approximately uniform random index below `len`.
    pub(crate) fn index(&mut self, len: u64) -> u64 {
        ((u128::from(self.0.next_u64()) * u128::from(len)) >> 64) as u64
    }

    /// Returns `count` distinct indexes below `len` in ascending order, or all if there are fewer.
    pub(crate) fn distinct(&mut self, len: u64, count: u64) -> Vec<u64> {
        if count >= len {
            return (0..len).collect();
        }
        // Floyd's algorithm takes one draw per result, whatever the ratio of `count` to `len`.
        let mut chosen = BTreeSet::new();
        for last in len - count..len {
            let index = self.index(last + 1);
            if !chosen.insert(index) {
                chosen.insert(last);
            }
        }
        chosen.into_iter().collect()
    }
}

/// The size of the sample that a client requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SampleSize {
    /// Up to this many distinct elements.
    Distinct(u64),
    /// Exactly this many elements, with repetitions allowed.
    Any(u64),
}

impl SampleSize {
    /// A negative count asks for repetitions.
    pub(crate) fn of(count: i64) -> SampleSize {
        match count {
            0.. => SampleSize::Distinct(count.unsigned_abs()),
            _ => SampleSize::Any(count.unsigned_abs()),
        }
    }

    /// Parses `key count [word]`, where `word` requests pairs (WITHVALUES or WITHSCORES). Also
    /// returns whether `word` was given.
    pub(crate) fn parse(
        call: &Call<'_, '_>,
        word: &str,
    ) -> Result<(SampleSize, bool), CommandError> {
        let count = call.negatable(2)?;
        let in_pairs = call.len() == 4 && call.is(3, word);
        if call.len() > 4 || (call.len() == 4 && !in_pairs) {
            return Err(CommandError::Syntax);
        }
        let size = if in_pairs { SampleSize::of_pairs(count)? } else { SampleSize::of(count) };
        Ok((size, in_pairs))
    }

    /// Like `of`, for a reply of pairs. Twice the count must also fit in an `i64`.
    fn of_pairs(count: i64) -> Result<SampleSize, CommandError> {
        if count.unsigned_abs() > COUNT_MAX.unsigned_abs() {
            return Err(CommandError::OutOfRange);
        }
        Ok(SampleSize::of(count))
    }

    /// The size of the sample from a collection of `len` elements.
    pub(crate) fn count(self, len: u64) -> u64 {
        match self {
            SampleSize::Distinct(count) => count.min(len),
            SampleSize::Any(count) => count,
        }
    }

    /// Samples indexes from a collection of `len` elements, which must not be empty.
    pub(crate) fn indexes(self, sampler: &mut Sampler, len: u64) -> Indexes<'_> {
        match self {
            SampleSize::Distinct(count) => Indexes::Drawn(sampler.distinct(len, count).into_iter()),
            SampleSize::Any(count) => Indexes::Drawing { sampler, len, left: count },
        }
    }
}

/// Yields sampled indexes lazily, because a client may request more than fit in memory.
pub(crate) enum Indexes<'d> {
    Drawn(std::vec::IntoIter<u64>),
    Drawing { sampler: &'d mut Sampler, len: u64, left: u64 },
}

impl Indexes<'_> {
    /// The number of remaining indexes.
    pub(crate) fn count_left(&self) -> usize {
        match self {
            Indexes::Drawn(indexes) => indexes.len(),
            Indexes::Drawing { left, .. } => usize::try_from(*left).unwrap_or(usize::MAX),
        }
    }
}

impl Iterator for Indexes<'_> {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        match self {
            Indexes::Drawn(indexes) => indexes.next(),
            Indexes::Drawing { sampler, len, left } => {
                *left = left.checked_sub(1)?;
                Some(sampler.index(*len))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_sampled_uniformly() {
        let mut sampler = Sampler(SplitMix64::seed_from_u64(1));
        let mut seen = [0u32; 10];
        for _ in 0..10_000 {
            let drawn = sampler.distinct(10, 3);
            assert!(drawn.len() == 3 && drawn.is_sorted_by(|a, b| a < b));
            drawn.into_iter().for_each(|index| seen[index as usize] += 1);
            seen[sampler.index(10) as usize] += 1;
        }
        assert!(seen.iter().all(|&count| (3_700..4_300).contains(&count)), "{seen:?}");
        assert_eq!(sampler.distinct(3, 9), [0, 1, 2]);
        assert_eq!(SampleSize::of_pairs(-COUNT_MAX - 1), Err(CommandError::OutOfRange));
    }
}
