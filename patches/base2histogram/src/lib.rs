//! Turns off openraft's internal statistics.
//!
//! openraft 0.10.0-alpha.37 creates histograms even without its `runtime-stats` feature, although
//! nothing can read them then. The real `base2histogram` builds 27 MB of lookup tables for the first
//! one. This crate has the part of its interface that openraft names, and records nothing.
//!
//! Remove it when upgrading to openraft 0.10.2, which no longer creates those histograms.

#![forbid(unsafe_code)]

use std::fmt;
use std::marker::PhantomData;

/// A histogram that stays empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Creates a histogram.
    pub fn new() -> Histogram<T> {
        Histogram(PhantomData)
    }

    /// Discards a sample.
    pub fn record(&mut self, _value: u64) {}

    /// Discards several samples.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns the percentiles of an empty histogram.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The number of samples and their percentiles.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart that stays empty.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates a chart.
    pub fn new() -> AsciiChart {
        AsciiChart
    }

    /// Discards a series.
    pub fn add(self, _name: &str, _histogram: Histogram) -> AsciiChart {
        self
    }
}
