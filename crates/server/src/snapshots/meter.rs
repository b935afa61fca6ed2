//! Reads from the kernel and the log what the snapshot thread's pacer decides on.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use trefoil_clock::Lsn;
use trefoil_config::settings::Settings;
use trefoil_platform::{allowed_cpus, run_delay};
use trefoil_replica::storage::wal::LogQueue;

use super::pacer::{Capacity, SAMPLE_INTERVAL, Usage};

/// The processor time that the calling thread may use now.
pub(super) fn capacity(settings: &Settings) -> Capacity {
    Capacity {
        cores: allowed_cpus().map_or(1, |cores| cores.len() as u32),
        quota: crate::limits::cpu_quota(settings),
    }
}

/// Measures the calling thread and the rest of its process.
pub(super) struct Meter<'a> {
    log: &'a LogQueue,
    last: Reading,
}

/// Running totals.
struct Reading {
    at: Instant,
    thread_cpu: Duration,
    process_cpu: Duration,
    run_delay: Duration,
    durable: Lsn,
}

impl Meter<'_> {
    pub(super) fn start(log: &LogQueue) -> Meter<'_> {
        Meter { log, last: Reading::take(log) }
    }

    /// The usage since the last sample, once that is [`SAMPLE_INTERVAL`] old.
    pub(super) fn sample(&mut self) -> Option<Usage> {
        if self.last.at.elapsed() < SAMPLE_INTERVAL {
            return None;
        }
        let then = std::mem::replace(&mut self.last, Reading::take(self.log));
        let now = &self.last;
        let own_cpu = now.thread_cpu.saturating_sub(then.thread_cpu);
        Some(Usage {
            elapsed: now.at - then.at,
            own_cpu,
            other_cpu: now.process_cpu.saturating_sub(then.process_cpu + own_cpu),
            run_delay: now.run_delay.saturating_sub(then.run_delay),
            has_urgent_sync: now.durable != then.durable && self.log.is_urgent(),
        })
    }
}

impl Reading {
    fn take(log: &LogQueue) -> Reading {
        let cpu = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
        Reading {
            at: Instant::now(),
            thread_cpu: cpu(ClockId::ThreadCPUTime),
            process_cpu: cpu(ClockId::ProcessCPUTime),
            run_delay: run_delay().unwrap_or_default(),
            durable: log.durable(),
        }
    }
}
