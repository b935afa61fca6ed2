//! Command and traffic statistics for INFO. Each worker writes its own, and readers sum them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use crossbeam_utils::CachePadded;
use trefoil_store::Count;

use crate::links::LinkTraffic;
use crate::timing::{Distribution, Histogram};

/// Rates are computed from this many samples, taken at least this far apart.
const SAMPLES: usize = 16;
const SAMPLE_EVERY_MS: u64 = 100;
/// A step back of this size means that the clock was set back. Workers read the time once per turn,
/// so a smaller step may just be a late sample.
const MOVED_BACK_MS: u64 = 10_000;
/// Limits on the number and length of the error codes that are counted, because `DEBUG ERROR` can
/// reply with any text.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_LENGTH_MAX: usize = 32;

/// One worker's statistics for one command.
#[derive(Default)]
pub struct Calls {
    /// Calls that ran, successfully or not.
    pub run: Count,
    /// Calls that replied with an error.
    pub failed: Count,
    /// Calls that were refused before running.
    pub rejected: Count,
    /// The total running time, in nanoseconds.
    pub nanos: Count,
    /// The distribution of running times; unset until the first call.
    histogram: OnceLock<Box<Histogram>>,
}

impl Calls {
    /// Records a call's duration. Only the owning worker calls this.
    #[inline]
    pub fn on_ran(&self, nanos: u64, tracks_latency: bool) {
        self.run.add(1);
        self.nanos.add(nanos as i64);
        if tracks_latency {
            self.histogram.get_or_init(Box::default).add(nanos);
        }
    }

    fn reset(&self) {
        for count in [&self.run, &self.failed, &self.rejected, &self.nanos] {
            count.reset();
        }
        if let Some(histogram) = self.histogram.get() {
            histogram.reset();
        }
    }
}

/// One worker's event loop statistics, updated once per turn.
#[derive(Default)]
pub struct Traffic {
    /// Turns.
    pub turns: Count,
    /// Their total duration, in nanoseconds.
    pub turn_nanos: Count,
    /// Reads that returned input.
    pub reads: Count,
    /// Times that output was written to a connection.
    pub writes: Count,
    /// Bytes received.
    pub input_bytes: Count,
    /// Bytes sent.
    pub output_bytes: Count,
}

/// Counts that any thread may add to, because they change rarely.
#[derive(Default)]
pub struct Events {
    /// Connections closed at `client-query-buffer-limit`.
    pub input_limit_disconnections: AtomicU64,
    /// Connections closed at `client-output-buffer-limit`.
    pub output_limit_disconnections: AtomicU64,
    /// The time spent in active expiry, in nanoseconds.
    pub expiry_nanos: AtomicU64,
    /// Times that a worker's active expiry used up its time for a tick.
    pub expiry_time_caps: AtomicU64,
}

/// The state of a node at the time of a sample.
#[derive(Clone, Copy, Default)]
pub struct Gauges {
    /// The memory that `maxmemory` limits, in bytes.
    pub memory: u64,
    /// That memory is above the limit.
    pub is_over_limit: bool,
    /// A defragmentation pass is running.
    pub is_defragmenting: bool,
}

/// For how long a condition has held, to within the interval between two samples.
#[derive(Default)]
pub struct Periods {
    /// All periods, including the current one.
    pub total_ms: AtomicU64,
    /// The current period; 0 if the condition does not hold.
    pub current_ms: AtomicU64,
}

impl Periods {
    fn on_sample(&self, holds: bool, elapsed_ms: u64) {
        if holds {
            self.total_ms.fetch_add(elapsed_ms, Relaxed);
            self.current_ms.fetch_add(elapsed_ms, Relaxed);
        } else {
            self.current_ms.store(0, Relaxed);
        }
    }

    fn reset(&self) {
        self.total_ms.store(0, Relaxed);
        self.current_ms.store(0, Relaxed);
    }
}

/// The statistics of all workers, with samples for computing rates.
pub struct Counters {
    calls: Box<[Arc<[Calls]>]>,
    traffic: Box<[CachePadded<Traffic>]>,
    errors: Mutex<BTreeMap<String, u64>>,
    samples: Mutex<VecDeque<Sample>>,
    started_ms: AtomicU64,
    memory_peak: AtomicU64,
    /// The number of sessions that are waiting inside a command. See
    /// `trefoil_node::session::Waiting`.
    pub waiting: Arc<AtomicU64>,
    /// The traffic between servers.
    pub links: Arc<LinkTraffic>,
    /// Rare events.
    pub events: Events,
    /// The time spent above `maxmemory`.
    pub over_limit: Periods,
    /// The time during which defragmentation was running.
    pub defragmenting: Periods,
}

/// The totals at one point in time.
#[derive(Clone, Copy, Default, Debug)]
struct Sample {
    now_ms: u64,
    totals: Totals,
}

/// Sums over all workers, or rates per second.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Totals {
    /// Commands that ran.
    pub commands: u64,
    /// Bytes received.
    pub input_bytes: u64,
    /// Bytes sent.
    pub output_bytes: u64,
    /// Bytes received on replication links.
    pub replication_input_bytes: u64,
    /// Bytes sent on replication links.
    pub replication_output_bytes: u64,
    /// Turns of the event loops.
    pub turns: u64,
    /// Their total duration, in microseconds.
    pub turn_micros: u64,
}

impl Counters {
    /// Creates zeroed counters.
    #[must_use]
    pub fn new(workers: usize, commands: usize, links: Arc<LinkTraffic>) -> Counters {
        let calls = || (0..commands).map(|_| Calls::default()).collect();
        Counters {
            calls: (0..workers).map(|_| calls()).collect(),
            traffic: (0..workers).map(|_| CachePadded::default()).collect(),
            errors: Mutex::default(),
            samples: Mutex::default(),
            started_ms: AtomicU64::new(0),
            memory_peak: AtomicU64::new(0),
            waiting: Arc::default(),
            links,
            events: Events::default(),
            over_limit: Periods::default(),
            defragmenting: Periods::default(),
        }
    }

    /// One worker's per-command statistics, indexed by `trefoil_node::table::Entry::id`.
    #[must_use]
    pub fn calls(&self, worker: usize) -> Arc<[Calls]> {
        Arc::clone(&self.calls[worker])
    }

    /// One worker's event loop statistics.
    #[must_use]
    pub fn traffic(&self, worker: usize) -> &Traffic {
        &self.traffic[worker]
    }

    /// The total number of turns of all event loops.
    #[must_use]
    pub fn turns(&self) -> u64 {
        self.sum_traffic(|traffic| &traffic.turns)
    }

    /// Sums one of the event loops' counters over all workers.
    pub fn sum_traffic(&self, count: impl Fn(&Traffic) -> &Count) -> u64 {
        sum(self.traffic.iter().map(|traffic| count(traffic)))
    }

    /// Sums one of a command's counters over all workers.
    pub fn sum_calls(&self, id: u16, count: impl Fn(&Calls) -> &Count) -> u64 {
        sum(self.calls.iter().map(|calls| count(&calls[usize::from(id)])))
    }

    /// A command's latency distribution over all workers.
    #[must_use]
    pub fn latency(&self, id: u16) -> Distribution {
        let calls = self.calls.iter().filter_map(|calls| calls[usize::from(id)].histogram.get());
        Distribution::of(calls.map(|histogram| &**histogram))
    }

    /// The latency distribution of all commands.
    #[must_use]
    pub fn total_latency(&self) -> Distribution {
        let calls = self.calls.iter().flat_map(|calls| calls.iter());
        Distribution::of(calls.filter_map(|calls| Some(&**calls.histogram.get()?)))
    }

    /// Counts an error reply under its code.
    #[cold]
    pub fn on_error(&self, text: &str) {
        let code = text.split(' ').next().unwrap_or(text);
        if code.len() > ERROR_CODE_LENGTH_MAX || !code.bytes().all(|byte| byte.is_ascii_graphic()) {
            return;
        }
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < ERROR_CODES_MAX {
            errors.insert(code.to_string(), 1);
        }
    }

    /// Error replies by code.
    #[must_use]
    pub fn errors(&self) -> Vec<(String, u64)> {
        self.errors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .map(|(code, count)| (code.clone(), *count))
            .collect()
    }

    /// The sums over all workers.
    #[must_use]
    pub fn totals(&self) -> Totals {
        let calls = self.calls.iter().flat_map(|calls| calls.iter());
        Totals {
            commands: sum(calls.map(|calls| &calls.run)),
            input_bytes: self.sum_traffic(|traffic| &traffic.input_bytes),
            output_bytes: self.sum_traffic(|traffic| &traffic.output_bytes),
            replication_input_bytes: self.links.replication.received(),
            replication_output_bytes: self.links.replication.sent(),
            turns: self.turns(),
            turn_micros: self.sum_traffic(|traffic| &traffic.turn_nanos) / 1_000,
        }
    }

    /// Updates the memory peak, and samples the totals if a sample is due. Any worker may call this
    /// on its tick.
    pub fn sample(&self, now_ms: u64, gauges: Gauges) {
        self.memory_peak.fetch_max(gauges.memory, Relaxed);
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.is_empty() {
            let _already_set = self.started_ms.compare_exchange(0, now_ms, Relaxed, Relaxed);
        }
        let back_ms = samples.back().map_or(0, |last| last.now_ms.saturating_sub(now_ms));
        if back_ms >= MOVED_BACK_MS {
            self.started_ms.store(self.started_ms().saturating_sub(back_ms), Relaxed);
            samples.clear();
        }
        if samples.back().is_some_and(|last| now_ms < last.now_ms + SAMPLE_EVERY_MS) {
            return;
        }
        // A longer gap is a clock that was set forward.
        let elapsed_ms = samples.back().map_or(0, |last| (now_ms - last.now_ms).min(MOVED_BACK_MS));
        self.over_limit.on_sample(gauges.is_over_limit, elapsed_ms);
        self.defragmenting.on_sample(gauges.is_defragmenting, elapsed_ms);
        samples.push_back(Sample { now_ms, totals: self.totals() });
        if samples.len() > SAMPLES {
            samples.pop_front();
        }
    }

    /// Rates per second over the recent samples.
    #[must_use]
    pub fn rates(&self) -> Totals {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let (Some(first), Some(last)) = (samples.front(), samples.back()) else {
            return Totals::default();
        };
        let elapsed_ms = last.now_ms.saturating_sub(first.now_ms).max(1);
        let rate = |count: fn(&Totals) -> u64| {
            count(&last.totals).saturating_sub(count(&first.totals)) * 1_000 / elapsed_ms
        };
        Totals {
            commands: rate(|totals| totals.commands),
            input_bytes: rate(|totals| totals.input_bytes),
            output_bytes: rate(|totals| totals.output_bytes),
            replication_input_bytes: rate(|totals| totals.replication_input_bytes),
            replication_output_bytes: rate(|totals| totals.replication_output_bytes),
            turns: rate(|totals| totals.turns),
            turn_micros: rate(|totals| totals.turn_micros),
        }
    }

    /// When the node began to serve, in Unix milliseconds; 0 before its first tick.
    #[must_use]
    pub fn started_ms(&self) -> u64 {
        self.started_ms.load(Relaxed)
    }

    /// The highest memory usage for data that was seen on a tick, in bytes.
    #[must_use]
    pub fn memory_peak(&self) -> u64 {
        self.memory_peak.load(Relaxed)
    }

    /// Resets the statistics, for CONFIG RESETSTAT.
    pub fn reset(&self) {
        for calls in self.calls.iter().flat_map(|calls| calls.iter()) {
            calls.reset();
        }
        for traffic in &self.traffic {
            for count in
                [&traffic.reads, &traffic.writes, &traffic.input_bytes, &traffic.output_bytes]
            {
                count.reset();
            }
        }
        let events = &self.events;
        for count in [
            &events.input_limit_disconnections,
            &events.output_limit_disconnections,
            &events.expiry_nanos,
            &events.expiry_time_caps,
        ] {
            count.store(0, Relaxed);
        }
        self.links.reset();
        self.over_limit.reset();
        self.defragmenting.reset();
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.memory_peak.store(0, Relaxed);
    }
}

fn sum<'a>(counts: impl Iterator<Item = &'a Count>) -> u64 {
    u64::try_from(counts.map(Count::get).sum::<i64>()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_computed_from_the_difference_between_samples() {
        let counters = Counters::new(2, 8, Arc::default());
        let using = |memory| Gauges { memory, ..Gauges::default() };
        counters.sample(1_000, using(70));
        counters.links.replication.on_sent(20);
        counters.calls(0)[3].run.add(100);
        counters.calls(1)[4].run.add(50);
        counters.traffic(1).input_bytes.add(3_000);
        counters.sample(1_050, using(60));
        counters.sample(1_500, using(60));
        let expected = Totals {
            commands: 300,
            input_bytes: 6_000,
            replication_output_bytes: 40,
            ..Totals::default()
        };
        assert_eq!(counters.rates(), expected);
        assert_eq!((counters.started_ms(), counters.memory_peak()), (1_000, 70));
        counters.reset();
        assert_eq!(counters.totals(), Totals::default());
    }

    #[test]
    fn a_period_ends_with_its_condition_and_stays_in_the_total() {
        let counters = Counters::new(1, 8, Arc::default());
        let mut seen = Vec::new();
        for (now_ms, is_over_limit) in [(1_000, true), (1_200, true), (1_300, false), (1_450, true)]
        {
            counters.sample(now_ms, Gauges { is_over_limit, ..Gauges::default() });
            let Periods { total_ms, current_ms } = &counters.over_limit;
            seen.push((total_ms.load(Relaxed), current_ms.load(Relaxed)));
        }
        assert_eq!(seen, [(0, 0), (200, 200), (200, 0), (350, 150)]);
    }

    #[test]
    fn errors_are_counted_by_code() {
        let counters = Counters::new(1, 8, Arc::default());
        counters.on_error("ERR no such key");
        counters.on_error("ERR syntax error");
        counters.on_error("WRONGTYPE Operation");
        counters.on_error("A\nB of DEBUG ERROR");
        counters.on_error(&"LONG".repeat(100));
        let expected = [("ERR".to_string(), 2), ("WRONGTYPE".to_string(), 1)];
        assert_eq!(counters.errors(), expected);
    }
}
