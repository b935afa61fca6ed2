//! Latency tracking for SLOWLOG, LATENCY and INFO.
//!
//! Each worker has its own histograms. A single comparison with [`Timing::report_threshold_ns`]
//! decides whether a command needs the shared state, because it was slow or MONITOR is active.

mod command_log;
mod event;
mod histogram;
pub mod redact;
mod series;
mod stopwatch;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use command_log::{CommandLog, LogKind, LoggedCommand};
pub use event::Event;
pub use histogram::{Distribution, Histogram};
pub use series::{Sample, Series, Summary};
pub use stopwatch::{Lap, Stopwatch};

/// The command logs and latency history that all workers share.
pub struct Timing {
    /// Commands that take at least this many nanoseconds are checked for SLOWLOG, LATENCY and
    /// MONITOR.
    report_threshold_ns: AtomicU64,
    /// The latency monitor's threshold, in milliseconds. Shorter events are not recorded, and 0
    /// turns the monitor off.
    threshold_ms: AtomicU64,
    /// Indexed by [`LogKind`].
    logs: [Mutex<CommandLog>; 3],
    /// Indexed by the event's discriminant.
    events: [Mutex<Series>; Event::ALL.len()],
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            report_threshold_ns: AtomicU64::new(u64::MAX),
            threshold_ms: AtomicU64::new(0),
            logs: Default::default(),
            events: std::array::from_fn(|_| Mutex::default()),
        }
    }
}

impl Timing {
    /// See [`Timing::set_report_threshold_ns`].
    #[inline]
    #[must_use]
    pub fn report_threshold_ns(&self) -> u64 {
        self.report_threshold_ns.load(Relaxed)
    }

    /// Sets the duration from which commands are checked for SLOWLOG, LATENCY and MONITOR.
    pub fn set_report_threshold_ns(&self, nanos: u64) {
        self.report_threshold_ns.store(nanos, Relaxed);
    }

    /// Sets the duration from which events are recorded, in milliseconds. 0 turns the monitor off.
    pub fn set_threshold_ms(&self, millis: u64) {
        self.threshold_ms.store(millis, Relaxed);
    }

    /// Whether latency monitoring is on, so that events need to be timed.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.threshold_ms.load(Relaxed) != 0
    }

    /// Records an event if it reached the threshold.
    #[inline]
    pub fn on_event(&self, event: Event, spent: Duration) {
        let threshold_ms = self.threshold_ms.load(Relaxed);
        if threshold_ms != 0 && spent >= Duration::from_millis(threshold_ms) {
            self.keep(event, spent);
        }
    }

    #[cold]
    fn keep(&self, event: Event, spent: Duration) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.series(event).add(now.as_secs(), spent.as_millis() as u64);
    }

    /// An event's latency history.
    pub fn series(&self, event: Event) -> MutexGuard<'_, Series> {
        self.events[event as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One of the command logs.
    pub fn command_log(&self, kind: LogKind) -> MutexGuard<'_, CommandLog> {
        self.logs[kind as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }
}
