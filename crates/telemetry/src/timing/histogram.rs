//! A log-linear latency histogram with 16 buckets per power of two.
//!
//! It is accurate to 6% from 64 ns to 17 s. Values outside that range are clamped.

use trefoil_store::Count;

/// The base-2 logarithm of the number of buckets per power of two.
const STEP_BITS: u32 = 4;
const STEPS: usize = 1 << STEP_BITS;
/// The base-2 exponents of the shortest and the longest duration, in nanoseconds.
const FIRST_POWER: u32 = 6;
const LAST_POWER: u32 = 33;
const LEN: usize = (LAST_POWER - FIRST_POWER + 1) as usize * STEPS;

/// Bucket counts that one worker writes and any thread reads.
pub struct Histogram([Count; LEN]);

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram(std::array::from_fn(|_| Count::default()))
    }
}

impl Histogram {
    /// Records a duration. Only the owning worker may call this.
    #[inline]
    pub fn add(&self, nanos: u64) {
        self.0[index(nanos)].add(1);
    }

    /// Clears all buckets.
    pub fn reset(&self) {
        self.0.iter().for_each(Count::reset);
    }
}

#[inline]
fn index(nanos: u64) -> usize {
    let nanos = nanos.clamp(1 << FIRST_POWER, (2 << LAST_POWER) - 1);
    let power = nanos.ilog2();
    let step = (nanos >> (power - STEP_BITS)) as usize % STEPS;
    (power - FIRST_POWER) as usize * STEPS + step
}

/// The longest duration in this bucket, in nanoseconds.
fn upper_bound(index: usize) -> u64 {
    let power = FIRST_POWER + (index / STEPS) as u32;
    let step = (index % STEPS) as u64;
    ((STEPS as u64 + step + 1) << (power - STEP_BITS)) - 1
}

/// The sum of several histograms.
pub struct Distribution {
    counts: Vec<u64>,
    total: u64,
}

impl Distribution {
    /// Merges the histograms.
    pub fn of<'a>(histograms: impl Iterator<Item = &'a Histogram>) -> Distribution {
        let mut counts = vec![0; LEN];
        for histogram in histograms {
            for (sum, count) in counts.iter_mut().zip(&histogram.0) {
                *sum += u64::try_from(count.get()).unwrap_or(0);
            }
        }
        let total = counts.iter().sum();
        Distribution { counts, total }
    }

    /// The samples that were added since `earlier`. After a reset, those are all of them.
    #[must_use]
    pub fn since(&self, earlier: &Distribution) -> Distribution {
        let mut counts = self.counts.clone();
        if self.counts.iter().zip(&earlier.counts).all(|(now, before)| now >= before) {
            counts.iter_mut().zip(&earlier.counts).for_each(|(now, before)| *now -= before);
        }
        Distribution { total: counts.iter().sum(), counts }
    }

    /// The number of samples.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// A percentile in nanoseconds, or 0 if there are no samples.
    #[must_use]
    pub fn percentile(&self, percent: f64) -> u64 {
        let wanted =
            ((percent / 100.0 * self.total as f64).ceil() as u64).clamp(1, self.total.max(1));
        let mut seen = 0;
        let found = self.counts.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        found.map_or(0, upper_bound)
    }

    /// Cumulative counts at powers of two from 1,024 ns, omitting buckets that add nothing.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> + use<'_> {
        let (mut below, mut reported) = (0, 0);
        let powers = self.counts.chunks(STEPS).zip(FIRST_POWER + 1..);
        powers.filter_map(move |(steps, power)| {
            below += steps.iter().sum::<u64>();
            let has_grown = power >= 10 && below > reported;
            has_grown.then(|| {
                reported = below;
                (1 << power, below)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_lies_within_its_buckets_bounds() {
        for nanos in (6..34).flat_map(|power| [1_u64 << power, (1 << power) + 1, (2 << power) - 1])
        {
            let at = index(nanos);
            assert!(nanos <= upper_bound(at), "{nanos}");
            assert!(at == 0 || nanos > upper_bound(at - 1), "{nanos}");
            assert!(upper_bound(at) - nanos <= nanos / 16, "{nanos} is known within a sixteenth");
        }
        assert_eq!((index(0), index(u64::MAX)), (0, LEN - 1));
    }

    #[test]
    fn percentiles_and_sums_are_over_all_workers() {
        let workers = [Histogram::default(), Histogram::default()];
        for (worker, nanos) in [(0, 900), (0, 1_500), (1, 1_500), (1, 70_000)] {
            workers[worker].add(nanos);
        }
        let all = Distribution::of(workers.iter());
        assert_eq!(all.total(), 4);
        let cumulative: Vec<(u64, u64)> = all.cumulative().collect();
        assert_eq!(cumulative, [(1_024, 1), (2_048, 3), (131_072, 4)]);
        for (percent, nanos) in
            [(0.0, 900), (25.0, 900), (50.0, 1_500), (75.0, 1_500), (99.9, 70_000)]
        {
            let found = all.percentile(percent);
            assert!((nanos..=nanos * 17 / 16).contains(&found), "{percent}: {found}");
        }
        workers[0].add(1 << 20);
        let added = Distribution::of(workers.iter()).since(&all);
        assert_eq!((added.total(), added.percentile(50.0) >> 20), (1, 1));
        workers.iter().for_each(Histogram::reset);
        assert_eq!(Distribution::of(workers.iter()).since(&all).total(), 0);
        let none = Distribution::of(workers.iter());
        assert_eq!((none.total(), none.percentile(50.0), none.cumulative().count()), (0, 0, 0));
    }
}
