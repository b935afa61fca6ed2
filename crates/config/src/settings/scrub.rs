//! Settings of scrubbing and of the response to damaged files.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};

/// The values of `scrub-interval`, `scrub-bandwidth` and `on-corruption`.
pub struct ScrubSettings {
    /// The time for one pass; 0 means that passes run only on request.
    pub interval_s: AtomicU64,
    /// The limit on reads in bytes per second; 0 means no limit.
    pub bandwidth: AtomicU64,
    /// An index into [`ScrubSettings::ON_CORRUPTION`].
    pub on_corruption: AtomicU8,
}

impl ScrubSettings {
    /// The values of `on-corruption`.
    pub const ON_CORRUPTION: &[&str] = &["rejoin", "exit"];

    /// A rate that no disk reaches, and that is small enough to multiply by a duration.
    pub(crate) const BANDWIDTH_MAX: u64 = 1 << 36;

    /// The time for one pass; 0 means that passes run only on request.
    #[must_use]
    pub fn interval_ms(&self) -> u64 {
        self.interval_s.load(Relaxed) * 1_000
    }

    /// The limit on reads in bytes per second. It is never 0.
    #[must_use]
    pub fn bandwidth(&self) -> u64 {
        match self.bandwidth.load(Relaxed) {
            0 => Self::BANDWIDTH_MAX,
            limit => limit,
        }
    }

    /// Whether a member that cannot load its files may replace itself from its peers.
    #[must_use]
    pub fn rejoins(&self) -> bool {
        self.on_corruption.load(Relaxed) == 0
    }
}

impl Default for ScrubSettings {
    fn default() -> ScrubSettings {
        ScrubSettings {
            interval_s: AtomicU64::new(86_400),
            bandwidth: AtomicU64::new(8 << 20),
            on_corruption: AtomicU8::new(0),
        }
    }
}
