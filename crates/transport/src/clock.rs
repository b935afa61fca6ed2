//! The monotonic clock that connection timeouts use.

/// Milliseconds since the machine started, including the time that it was suspended.
#[must_use]
pub fn uptime_ms() -> u64 {
    trefoil_replica::control::clock::uptime_us().cast_unsigned() / 1_000
}
