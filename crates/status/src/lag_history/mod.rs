//! The last hour of replication lag, for the console's plots.
//!
//! Each node records what it can measure without asking others: a [`Sampler`] turns its status into
//! samples, and a [`History`] keeps them. On request, one node [merges](Merged) all histories.

mod merged;
mod sampler;
mod series;
#[cfg(test)]
mod tests;

pub use merged::{LagHistory, Merged};
pub use sampler::{Observation, Sampler};
pub use series::{History, SAMPLE_MS, Sample};
