//! Settings for SLOWLOG, LATENCY and the latency figures in INFO.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{PoisonError, RwLock};

/// The current values of the SLOWLOG, COMMANDLOG and LATENCY parameters.
pub struct TimingSettings {
    /// SLOWLOG records commands that take at least this many microseconds. -1, stored as its bit
    /// pattern, turns it off.
    pub slow_log_from_micros: AtomicU64,
    /// The maximum number of SLOWLOG entries.
    pub slow_log_len_max: AtomicU64,
    /// COMMANDLOG's log of large requests.
    pub large_requests: SizeLogSettings,
    /// COMMANDLOG's log of large replies.
    pub large_replies: SizeLogSettings,
    /// LATENCY records events that take at least this many milliseconds; 0 turns it off.
    pub latency_from_ms: AtomicU64,
    /// Whether the latency of each command is recorded.
    pub tracks_latency: AtomicBool,
    /// The latency percentiles that INFO shows, as text.
    pub percentiles: RwLock<Vec<u8>>,
}

/// The limits of a command log that goes by size.
pub struct SizeLogSettings {
    /// The smallest size that is recorded, in bytes. -1, as bits, exceeds every size.
    pub from_bytes: AtomicU64,
    /// The maximum number of entries.
    pub len_max: AtomicU64,
}

impl Default for SizeLogSettings {
    fn default() -> SizeLogSettings {
        SizeLogSettings { from_bytes: AtomicU64::new(1 << 20), len_max: AtomicU64::new(128) }
    }
}

impl Default for TimingSettings {
    fn default() -> TimingSettings {
        TimingSettings {
            slow_log_from_micros: AtomicU64::new(10_000),
            slow_log_len_max: AtomicU64::new(128),
            large_requests: SizeLogSettings::default(),
            large_replies: SizeLogSettings::default(),
            latency_from_ms: AtomicU64::new(0),
            tracks_latency: AtomicBool::new(true),
            percentiles: RwLock::new(b"50 99 99.9".into()),
        }
    }
}

impl TimingSettings {
    /// The SLOWLOG threshold in microseconds, or `None` if SLOWLOG is off.
    #[must_use]
    pub fn slower_than_micros(&self) -> Option<u64> {
        u64::try_from(self.slow_log_from_micros.load(Relaxed).cast_signed()).ok()
    }

    /// The duration in nanoseconds below which neither SLOWLOG nor LATENCY records a command.
    #[must_use]
    pub fn limit_ns(&self) -> u64 {
        let of_slow_log = self.slower_than_micros().map(|micros| micros.saturating_mul(1_000));
        let of_latency = match self.latency_from_ms.load(Relaxed) {
            0 => None,
            millis => Some(millis.saturating_mul(1_000_000)),
        };
        of_slow_log.unwrap_or(u64::MAX).min(of_latency.unwrap_or(u64::MAX))
    }

    /// The percentiles that INFO shows, each as configured and as a number.
    #[must_use]
    pub fn percentiles(&self) -> Vec<(String, f64)> {
        let text = self.percentiles.read().unwrap_or_else(PoisonError::into_inner);
        let text = String::from_utf8_lossy(&text);
        text.split(' ').filter_map(|word| Some((word.to_owned(), word.parse().ok()?))).collect()
    }
}
