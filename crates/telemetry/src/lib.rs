//! Counters, latency histograms and the slow log, for INFO, LATENCY, SLOWLOG and the metrics.

pub mod client_counts;
pub mod counters;
pub mod process;
pub mod timing;
