//! Counts and times the commands that a node forwards to each home.

use std::sync::Mutex;

use trefoil_clock::{RegionId, SortedMap};

use crate::sync::lock;

/// The weight of a new sample in the moving average.
const NEW_SAMPLE_WEIGHT: f64 = 1.0 / 16.0;

/// One node's figures for one home, since the node started.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub struct Forwarded {
    /// The commands that the home has answered.
    pub commands: u64,
    /// Those that cannot block, which are the ones that are timed.
    pub timed: u64,
    /// The sum of their latencies.
    pub total_ms: u64,
    /// An exponential moving average of their latencies.
    pub recent_ms: Option<f64>,
}

/// The figures for all homes.
#[derive(Default)]
pub struct Forwarding(Mutex<SortedMap<RegionId, Forwarded>>);

impl Forwarding {
    /// Counts a reply. A blocking command has no `latency_ms`.
    pub fn on_reply(&self, home: RegionId, latency_ms: Option<u64>) {
        let mut homes = lock(&self.0);
        let figures = homes.entry(home).or_default();
        figures.commands += 1;
        if let Some(latency_ms) = latency_ms {
            figures.timed += 1;
            figures.total_ms += latency_ms;
            let recent_ms = figures.recent_ms.get_or_insert(latency_ms as f64);
            *recent_ms += (latency_ms as f64 - *recent_ms) * NEW_SAMPLE_WEIGHT;
        }
    }

    /// The figures of each home that has answered a command.
    #[must_use]
    pub fn by_home(&self) -> SortedMap<RegionId, Forwarded> {
        lock(&self.0).clone()
    }
}
