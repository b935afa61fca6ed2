//! The calls that have run here although their keys are in different slots. They tell an operator
//! beforehand that an application would break in a partitioned cluster.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use trefoil_clock::SortedMap;
use trefoil_replica::sync::lock;

/// A sample keeps this much of a key.
const KEY_BYTES_MAX: usize = 128;
/// A sample's keys are replaced at most this often, so that most calls allocate nothing.
const SAMPLE_INTERVAL_MS: u64 = 1_000;
/// The application counts as making such calls for this long after the last one.
const RECENT_MS: u64 = 10 * 60_000;

/// The cross-slot calls of one command.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct CrossSlotSample {
    /// The command's name, or `multi` for a transaction.
    pub command: &'static str,
    /// The number of calls.
    pub calls: u64,
    /// The time of the last one, in Unix milliseconds.
    pub last_ms: u64,
    /// Two keys of a recent call that are in different slots. A call that can use any key has
    /// fewer.
    pub keys: Vec<Box<[u8]>>,
    sampled_ms: u64,
}

impl CrossSlotSample {
    /// The command and its keys, escaped for a log or an error.
    fn describe(&self) -> String {
        let keys = self.keys.iter().map(|key| format!(" \"{}\"", key.escape_ascii()));
        format!("{}{}", self.command.to_uppercase(), keys.collect::<String>())
    }
}

/// One worker's samples, at most one for each command, on a cache line of their own.
#[derive(Default)]
#[repr(align(128))]
struct WorkerSamples(Mutex<Vec<CrossSlotSample>>);

/// This node's cross-slot calls since it started, or since CONFIG RESETSTAT.
pub struct CrossSlotCalls {
    workers: Box<[WorkerSamples]>,
    /// The server log says that the cluster is partitioned, and names the calls that this breaks.
    has_announced: AtomicBool,
    has_warned: AtomicBool,
    /// The time of the last tick, in Unix milliseconds.
    ticked_ms: AtomicU64,
}

impl CrossSlotCalls {
    pub(super) fn new(workers: usize) -> CrossSlotCalls {
        let workers = (0..workers.max(1)).map(|_| WorkerSamples::default()).collect();
        CrossSlotCalls {
            workers,
            has_announced: false.into(),
            has_warned: false.into(),
            ticked_ms: 0.into(),
        }
    }

    pub(crate) fn count(&self, worker: usize, command: &'static str, keys: &[&[u8]], now_ms: u64) {
        let mut samples = lock(&self.workers[worker % self.workers.len()].0);
        let at = samples.iter().position(|it| it.command == command).unwrap_or(samples.len());
        if at == samples.len() {
            samples.push(CrossSlotSample { command, ..CrossSlotSample::default() });
        }
        let sample = &mut samples[at];
        if sample.calls == 0 || now_ms.abs_diff(sample.sampled_ms) >= SAMPLE_INTERVAL_MS {
            sample.keys =
                keys.iter().map(|key| key[..key.len().min(KEY_BYTES_MAX)].into()).collect();
            sample.sampled_ms = now_ms;
        }
        sample.calls += 1;
        sample.last_ms = now_ms;
    }

    /// One sample for each command, the most recent first.
    #[must_use]
    pub fn samples(&self) -> Vec<CrossSlotSample> {
        let mut merged = SortedMap::<&str, CrossSlotSample>::new();
        for sample in self.workers.iter().flat_map(|worker| lock(&worker.0).clone()) {
            let all = merged.entry(sample.command).or_default();
            let calls = all.calls + sample.calls;
            if sample.last_ms >= all.last_ms {
                *all = sample;
            }
            all.calls = calls;
        }
        let mut samples = Vec::from_iter(merged.into_values());
        samples.sort_by_key(|sample| std::cmp::Reverse(sample.last_ms));
        samples
    }

    /// The number of calls, and how many milliseconds ago the last one ran.
    #[must_use]
    pub fn total(&self, now_ms: u64) -> (u64, Option<u64>) {
        let samples = self.samples();
        let age_ms = samples.first().map(|newest| now_ms.saturating_sub(newest.last_ms));
        (samples.iter().map(|sample| sample.calls).sum(), age_ms)
    }

    /// Describes the last call, unless it is too old to hold up the growth of the cluster.
    pub(super) fn recent(&self) -> Option<String> {
        let newest = self.samples().into_iter().next()?;
        let age_ms = self.ticked_ms.load(Relaxed).saturating_sub(newest.last_ms);
        (age_ms < RECENT_MS).then(|| newest.describe())
    }

    /// Forgets all calls.
    pub fn reset(&self) {
        self.workers.iter().for_each(|worker| lock(&worker.0).clear());
    }

    /// Logs once that the cluster is partitioned, and once that calls have run which this breaks.
    pub(crate) fn on_tick(&self, is_partitioned: bool, now_ms: u64) {
        self.ticked_ms.store(now_ms, Relaxed);
        if !self.has_announced.swap(is_partitioned, Relaxed) && is_partitioned {
            self.has_warned.store(false, Relaxed);
            tracing::info!(
                "the cluster is partitioned, so the keys of a command, transaction or script need \
                 a common {{tag}}; `trefoil status` lists the calls that have had none"
            );
        }
        if !is_partitioned || self.has_warned.load(Relaxed) {
            return;
        }
        let Some(newest) = self.samples().into_iter().next() else { return };
        self.has_warned.store(true, Relaxed);
        tracing::warn!(
            "the cluster is partitioned, and this node has run {} cross-slot calls, the last one \
             {} s ago: {}. Such calls can fail with CROSSSLOT. Give \
             their keys a common {{tag}}; see docs/applications.md#hash-tags",
            self.total(now_ms).0,
            now_ms.saturating_sub(newest.last_ms) / 1_000,
            newest.describe()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workers_calls_are_added_up_under_the_newest_sample() {
        let calls = CrossSlotCalls::new(2);
        calls.count(1, "brpop", &[b"a", b"b"], 1_000);
        calls.count(0, "brpop", &[b"c", &[b'd'; 500]], 2_000);
        calls.count(1, "multi", &[], 1_500);
        let samples = calls.samples();
        let counts = Vec::from_iter(samples.iter().map(|it| (it.command, it.calls)));
        assert_eq!(counts, [("brpop", 2), ("multi", 1)]);
        assert_eq!(Vec::from_iter(samples[0].keys.iter().map(|it| it.len())), [1, KEY_BYTES_MAX]);
        assert_eq!(calls.total(2_500), (3, Some(500)));
        calls.on_tick(false, 1_999 + RECENT_MS);
        assert!(calls.recent().is_some_and(|it| it.starts_with("BRPOP \"c\" \"d")));
        calls.on_tick(false, 2_000 + RECENT_MS);
        assert_eq!(calls.recent(), None);
        calls.reset();
        assert_eq!(calls.total(2_500), (0, None));
    }
}
