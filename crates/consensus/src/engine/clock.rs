//! The time that openraft sees.
//!
//! openraft's timeouts are fixed when it starts. To lengthen them, its clock runs slower.

const NS_PER_MS: u64 = 1_000_000;

/// A clock on which one millisecond takes `percent` / 100 milliseconds of the caller's.
pub(super) struct SlowClock {
    percent: u64,
    /// The caller's time at the last update, and this clock's time then.
    real_ms: u64,
    slow_ns: u128,
}

impl SlowClock {
    pub(super) fn new(now_ms: u64) -> SlowClock {
        SlowClock {
            percent: 100,
            real_ms: now_ms,
            slow_ns: u128::from(now_ms) * u128::from(NS_PER_MS),
        }
    }

    /// Advances to the caller's time, and continues at a new pace. Returns this clock's time.
    pub(super) fn advance(&mut self, now_ms: u64, percent: u64) -> u64 {
        let elapsed_ms = now_ms - std::mem::replace(&mut self.real_ms, now_ms);
        self.slow_ns += u128::from(elapsed_ms) * self.ns_per_real_ms();
        self.percent = percent;
        (self.slow_ns / u128::from(NS_PER_MS)) as u64
    }

    /// The caller's time when this clock reaches `slow_ms`.
    pub(super) fn real_ms(&self, slow_ms: u64) -> u64 {
        let left_ns = (u128::from(slow_ms) * u128::from(NS_PER_MS)).saturating_sub(self.slow_ns);
        self.real_ms.saturating_add(left_ns.div_ceil(self.ns_per_real_ms()) as u64)
    }

    fn ns_per_real_ms(&self) -> u128 {
        (NS_PER_MS * 100 / self.percent).into()
    }
}
