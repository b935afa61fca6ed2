//! The LATENCY history of one event: the worst sample per second, up to [`SAMPLES_MAX`] samples.

use std::collections::VecDeque;

/// The same number of samples as in Redis.
const SAMPLES_MAX: usize = 160;

/// The highest latency within one second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sample {
    /// Unix seconds.
    pub at_s: u64,
    /// The latency, in milliseconds.
    pub millis: u64,
}

/// Recent latency spikes in time order, and the all-time maximum.
#[derive(Default)]
pub struct Series {
    samples: VecDeque<Sample>,
    millis_max: u64,
}

/// Summary statistics of a series.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    /// How many samples there are.
    pub samples: u64,
    /// The lowest latency, in milliseconds.
    pub millis_min: u64,
    /// The mean latency, in milliseconds.
    pub millis_mean: u64,
    /// The highest latency, in milliseconds.
    pub millis_max: u64,
    /// The mean absolute deviation, in milliseconds.
    pub deviation_millis: u64,
    /// The time since the first sample, in seconds.
    pub span_s: u64,
}

impl Series {
    /// Adds a sample. If the clock has stepped back, it counts toward the latest second.
    pub fn add(&mut self, at_s: u64, millis: u64) {
        self.millis_max = self.millis_max.max(millis);
        match self.samples.back_mut() {
            Some(last) if last.at_s >= at_s => last.millis = last.millis.max(millis),
            _ => self.samples.push_back(Sample { at_s, millis }),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }

    /// The samples, oldest first.
    pub fn samples(&self) -> impl ExactSizeIterator<Item = Sample> + use<'_> {
        self.samples.iter().copied()
    }

    /// The newest sample.
    #[must_use]
    pub fn latest(&self) -> Option<Sample> {
        self.samples.back().copied()
    }

    /// The highest latency since the last reset, in milliseconds.
    #[must_use]
    pub fn millis_max(&self) -> u64 {
        self.millis_max
    }

    /// Summarizes the samples, or returns `None` if there are none.
    #[must_use]
    pub fn summary(&self, now_s: u64) -> Option<Summary> {
        let first = self.samples.front()?;
        let millis = || self.samples.iter().map(|sample| sample.millis);
        let samples = self.samples.len() as u64;
        let millis_mean = millis().sum::<u64>() / samples;
        Some(Summary {
            samples,
            millis_min: millis().min()?,
            millis_mean,
            millis_max: millis().max()?,
            deviation_millis: millis().map(|it| it.abs_diff(millis_mean)).sum::<u64>() / samples,
            span_s: now_s.saturating_sub(first.at_s).max(1),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_keeps_only_its_worst_sample() {
        let mut series = Series::default();
        for (at_s, millis) in [(10, 5), (10, 9), (10, 7), (12, 3), (11, 4)] {
            series.add(at_s, millis);
        }
        let samples: Vec<(u64, u64)> = series.samples().map(|it| (it.at_s, it.millis)).collect();
        assert_eq!(samples, [(10, 9), (12, 4)]);
        assert_eq!(series.latest(), Some(Sample { at_s: 12, millis: 4 }));
        let summary = Summary {
            samples: 2,
            millis_min: 4,
            millis_mean: 6,
            millis_max: 9,
            deviation_millis: 2,
            span_s: 20,
        };
        assert_eq!(series.summary(30), Some(summary));
        assert_eq!(Series::default().summary(30), None);
    }

    #[test]
    fn old_samples_are_dropped_but_the_maximum_is_kept() {
        let mut series = Series::default();
        series.add(1, 1_000);
        for at_s in 2..500 {
            series.add(at_s, 10);
        }
        assert_eq!(series.samples().len(), SAMPLES_MAX);
        assert_eq!(series.samples().next().map(|it| it.at_s), Some(500 - SAMPLES_MAX as u64));
        assert_eq!(series.millis_max(), 1_000);
    }
}
