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
pub(crate) struct Dice(SplitMix64);

impl Dice {
    pub(crate) fn new(txn: &mut Txn<'_>) -> Dice {
        Dice(SplitMix64::seed_from_u64(u64::from(txn.random()) << 32 | u64::from(txn.random())))
    }

    /// Returns an approximately uniform random index below `len`.
    pub(crate) fn index(&mut self, len: u64) -> u64 {
        ((u128::from(self.0.next_u64()) * u128::from(len)) >> 64) as u64
    }

    /// Returns `count` distinct indexes below `len` in ascending order, or all if there are fewer.
    pub(crate) fn different(&mut self, len: u64, count: u64) -> Vec<u64> {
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
pub(crate) enum Wish {
    /// Up to this many distinct elements.
    Different(u64),
    /// Exactly this many elements, with repetitions allowed.
    Any(u64),
}

impl Wish {
    /// A negative count asks for repetitions.
    pub(crate) fn of(count: i64) -> Wish {
        match count {
            0.. => Wish::Different(count.unsigned_abs()),
            _ => Wish::Any(count.unsigned_abs()),
        }
    }

    /// Parses `key count [word]`, where `word` requests pairs (WITHVALUES or WITHSCORES). Also
    /// returns whether `word` was given.
    pub(crate) fn parse(call: &Call<'_, '_>, word: &str) -> Result<(Wish, bool), CommandError> {
        let count = call.negatable(2)?;
        let in_pairs = call.len() == 4 && call.is(3, word);
        if call.len() > 4 || (call.len() == 4 && !in_pairs) {
            return Err(CommandError::Syntax);
        }
        let wish = if in_pairs { Wish::of_pairs(count)? } else { Wish::of(count) };
        Ok((wish, in_pairs))
    }

    /// Like `of`, for a reply of pairs. Twice the count must also fit in an `i64`.
    fn of_pairs(count: i64) -> Result<Wish, CommandError> {
        if count.unsigned_abs() > COUNT_MAX.unsigned_abs() {
            return Err(CommandError::OutOfRange);
        }
        Ok(Wish::of(count))
    }

    /// The size of the sample from a collection of `len` elements.
    pub(crate) fn count(self, len: u64) -> u64 {
        match self {
            Wish::Different(count) => count.min(len),
            Wish::Any(count) => count,
        }
    }

    /// Samples indexes from a collection of `len` elements, which must not be empty.
    pub(crate) fn indexes(self, dice: &mut Dice, len: u64) -> Indexes<'_> {
        match self {
            Wish::Different(count) => Indexes::Drawn(dice.different(len, count).into_iter()),
            Wish::Any(count) => Indexes::Drawing { dice, len, left: count },
        }
    }
}

/// Yields sampled indexes lazily, because a client may request more than fit in memory.
pub(crate) enum Indexes<'d> {
    Drawn(std::vec::IntoIter<u64>),
    Drawing { dice: &'d mut Dice, len: u64, left: u64 },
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
            Indexes::Drawing { dice, len, left } => {
                *left = left.checked_sub(1)?;
                Some(dice.index(*len))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_element_comes_as_often_as_the_others() {
        let mut dice = Dice(SplitMix64::seed_from_u64(1));
        let mut seen = [0u32; 10];
        for _ in 0..10_000 {
            let drawn = dice.different(10, 3);
            assert!(drawn.len() == 3 && drawn.is_sorted_by(|a, b| a < b));
            drawn.into_iter().for_each(|index| seen[index as usize] += 1);
            seen[dice.index(10) as usize] += 1;
        }
        assert!(seen.iter().all(|&count| (3_700..4_300).contains(&count)), "{seen:?}");
        assert_eq!(dice.different(3, 9), [0, 1, 2]);
        assert_eq!(Wish::of_pairs(-COUNT_MAX - 1), Err(CommandError::OutOfRange));
    }
}
