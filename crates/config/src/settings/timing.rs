//! Settings for SLOWLOG, LATENCY and the latency figures in INFO.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{PoisonError, RwLock};

/// Values in force.
pub struct TimingSettings {
    /// Commands that run at least so long are kept by SLOWLOG, microseconds; -1 as bits: none.
    pub slow_log_from_micros: AtomicU64,
    /// How many of them.
    pub slow_log_len_max: AtomicU64,
    /// COMMANDLOG's log of large requests.
    pub large_requests: SizeLogSettings,
    /// COMMANDLOG's log of large replies.
    pub large_replies: SizeLogSettings,
    /// Events that take at least so long are kept by LATENCY, milliseconds; 0: none.
    pub latency_from_ms: AtomicU64,
    /// Whether times of commands are counted one by one.
    pub tracks_latency: AtomicBool,
    /// The percentiles that INFO shows of them, as text.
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
    /// From how many microseconds on SLOWLOG keeps a command. None: it keeps none.
    #[must_use]
    pub fn slower_than_micros(&self) -> Option<u64> {
        u64::try_from(self.slow_log_from_micros.load(Relaxed).cast_signed()).ok()
    }

    /// Commands that are shorter are neither kept by SLOWLOG nor by LATENCY, nanoseconds.
    #[must_use]
    pub fn limit_ns(&self) -> u64 {
        let of_slow_log = self.slower_than_micros().map(|micros| micros.saturating_mul(1_000));
        let of_latency = match self.latency_from_ms.load(Relaxed) {
            0 => None,
            millis => Some(millis.saturating_mul(1_000_000)),
        };
        of_slow_log.unwrap_or(u64::MAX).min(of_latency.unwrap_or(u64::MAX))
    }

    /// The percentiles that INFO shows, as they are spelled and as numbers.
    #[must_use]
    pub fn percentiles(&self) -> Vec<(String, f64)> {
        let text = self.percentiles.read().unwrap_or_else(PoisonError::into_inner);
        let text = String::from_utf8_lossy(&text);
        text.split(' ').filter_map(|word| Some((word.to_owned(), word.parse().ok()?))).collect()
    }
}
