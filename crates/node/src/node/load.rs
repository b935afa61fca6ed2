//! Turns the node's counters into a history of its load.
//!
//! Nothing here has a timer. Whoever reads the history brings it up to date first, so a sampler may
//! sleep while the node is idle: the steps that it has missed get the average of the whole pause.

use std::sync::{MutexGuard, PoisonError};

use trefoil_replica::health::Severity;
use trefoil_replica::health::capacity::Usage;
use trefoil_replica::health::problems::problems;
use trefoil_status::load::{Load, LoadHistory, MEASURES, STEP_MS};
use trefoil_telemetry::timing::Distribution;

use super::Node;

/// Rates over a shorter period would be noise.
const PERIOD_MS_MIN: u64 = 1_000;
/// A step back of this size means that the time was set back. A smaller one is a late caller.
const MOVED_BACK_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct LoadRecorder {
    last: Option<Totals>,
    history: LoadHistory,
}

/// The counters at one moment.
struct Totals {
    at_ms: u64,
    /// Commands, errors, hits, misses and evictions.
    counts: [u64; 5],
    latency: Distribution,
}

impl Node {
    /// Records the load if a step has ended since the last call.
    pub fn sample_load(&self, now_ms: u64) {
        drop(self.sampled(now_ms));
    }

    /// The last step that has ended. There is none in the node's first seconds.
    #[must_use]
    pub fn latest_load(&self, now_ms: u64) -> Option<Load> {
        self.sampled(now_ms).history.latest()
    }

    /// The steps of the last hour.
    #[must_use]
    pub fn load_history(&self, now_ms: u64) -> LoadHistory {
        self.sampled(now_ms).history.clone()
    }

    fn sampled(&self, now_ms: u64) -> MutexGuard<'_, LoadRecorder> {
        let mut recorder = self.load.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = recorder.last.as_ref().is_none_or(|last| {
            let has_ended = now_ms / STEP_MS > last.at_ms / STEP_MS;
            (has_ended && now_ms >= last.at_ms + PERIOD_MS_MIN)
                || now_ms + MOVED_BACK_MS <= last.at_ms
        });
        if is_due {
            let now = self.totals(now_ms);
            if let Some(last) = recorder.last.take() {
                recorder.history.record(last.at_ms, now_ms, self.measures(&last, &now));
            }
            recorder.last = Some(now);
        }
        recorder
    }

    fn totals(&self, at_ms: u64) -> Totals {
        let (counters, keyspace) = (&self.counters, &self.replica.keyspace);
        let counts = [
            counters.totals().commands,
            counters.errors().iter().map(|(_, count)| count).sum(),
            keyspace.sum(|tally| &tally.hits).max(0) as u64,
            keyspace.sum(|tally| &tally.misses).max(0) as u64,
            keyspace.sum(|tally| &tally.evicted).max(0) as u64,
        ];
        Totals { at_ms, counts, latency: counters.total_latency() }
    }

    fn measures(&self, last: &Totals, now: &Totals) -> [f64; MEASURES.len()] {
        let elapsed_ms = now.at_ms.saturating_sub(last.at_ms).max(1) as f64;
        let [commands, errors, hits, misses, evictions] = std::array::from_fn(|at| {
            // CONFIG RESETSTAT starts a count again.
            let added = now.counts[at].checked_sub(last.counts[at]).unwrap_or(now.counts[at]);
            (added as f64 * 100_000.0 / elapsed_ms).round() / 100.0
        });
        let latency = now.latency.since(&last.latency);
        let [p50, p99, p999] = [50.0, 99.0, 99.9].map(|percent| match latency.total() {
            0 => f64::NAN,
            _ => latency.percentile(percent) as f64 / 1_000.0,
        });
        let used_and_limit = |usage: Option<Usage>| {
            let values = usage.map_or([None; 2], |it| [Some(it.used), it.limit]);
            values.map(|bytes| bytes.map_or(f64::NAN, |bytes| bytes as f64))
        };
        let [memory, memory_limit] = used_and_limit(Some(Usage::of_memory(&self.replica)));
        let [disk, disk_limit] = used_and_limit(Usage::of_disk(&self.replica));
        let problems = problems(&self.replica, now.at_ms);
        let refuses = problems.iter().any(|it| it.cause.severity() == Severity::WritesRefused);
        [
            commands,
            errors,
            hits,
            misses,
            evictions,
            p50,
            p99,
            p999,
            memory,
            memory_limit,
            disk,
            disk_limit,
            u8::from(refuses).into(),
        ]
    }
}
