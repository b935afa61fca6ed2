//! The schedule of an open loop: the times at which batches of requests are due.
//!
//! The times are determined in advance and do not depend on replies. They do not shift when sending
//! falls behind.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::args::Arrival;

/// An endless, nondecreasing sequence of due times.
#[derive(Debug)]
pub(crate) struct Schedule {
    arrival: Arrival,
    /// Mean nanoseconds between two batches, above 0.
    gap_ns: f64,
    next_ns: f64,
    rng: SmallRng,
}

impl Schedule {
    /// Creates a schedule with a mean of `gap_ns` between batches. The first batch is due at
    /// `first_ns` with constant arrivals, and one random gap later with Poisson arrivals.
    pub(crate) fn new(arrival: Arrival, gap_ns: f64, first_ns: f64, seed: u64) -> Self {
        assert!(gap_ns > 0.0 && gap_ns.is_finite(), "the plan checks the rate");
        let rng = SmallRng::seed_from_u64(seed);
        let mut schedule = Self { arrival, gap_ns, next_ns: first_ns, rng };
        if arrival == Arrival::Poisson {
            schedule.advance();
        }
        schedule
    }

    /// When the next batch is due, in nanoseconds.
    pub(crate) fn next_ns(&self) -> u64 {
        self.next_ns as u64
    }

    /// Moves on to the next batch.
    pub(crate) fn advance(&mut self) {
        self.next_ns += match self.arrival {
            Arrival::Constant => self.gap_ns,
            // Inverse transform sampling. 1 - u is above 0, so the logarithm is finite.
            Arrival::Poisson => -(1.0 - self.rng.random::<f64>()).ln() * self.gap_ns,
        };
    }

    /// The number of batches still due before `end_ns`. It is exact for constant arrivals, and the
    /// expected value for Poisson arrivals.
    pub(crate) fn remaining_before(&self, end_ns: u64) -> u64 {
        ((end_ns as f64 - self.next_ns) / self.gap_ns).ceil().max(0.0) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(arrival: Arrival, count: usize) -> Vec<u64> {
        let mut schedule = Schedule::new(arrival, 1_000.0, 500.0, 11);
        let mut times = Vec::with_capacity(count);
        for _ in 0..count {
            times.push(schedule.next_ns());
            schedule.advance();
        }
        times
    }

    #[test]
    fn constant_arrivals_are_equally_spaced() {
        assert_eq!(times(Arrival::Constant, 4), [500, 1_500, 2_500, 3_500]);
    }

    #[test]
    fn poisson_gaps_have_the_mean_and_the_spread_of_an_exponential() {
        let times = times(Arrival::Poisson, 100_000);
        assert!(times.is_sorted());
        let gaps: Vec<f64> = times.windows(2).map(|pair| (pair[1] - pair[0]) as f64).collect();
        let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
        let variance = gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;
        assert!((980.0..1_020.0).contains(&mean), "{mean}");
        assert!((970.0..1_030.0).contains(&variance.sqrt()), "{}", variance.sqrt());
    }

    #[test]
    fn unsent_batches_are_counted() {
        let mut schedule = Schedule::new(Arrival::Constant, 1_000.0, 0.0, 1);
        assert_eq!(schedule.remaining_before(10_000), 10);
        schedule.advance();
        assert_eq!(schedule.remaining_before(10_000), 9);
        assert_eq!(schedule.remaining_before(1_000), 0);
        assert_eq!(schedule.remaining_before(0), 0);
    }

    #[test]
    fn the_same_seed_gives_the_same_times() {
        assert_eq!(times(Arrival::Poisson, 50), times(Arrival::Poisson, 50));
    }
}
