//! Counters, latency histograms and the slow log, for INFO, LATENCY, SLOWLOG and the metrics.

#![forbid(unsafe_code)]

pub mod client_counts;
pub mod counters;
pub mod links;
pub mod server_log;
pub mod timing;
