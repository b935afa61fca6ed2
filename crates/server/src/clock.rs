//! The process's two clocks.

/// The node's time in Unix milliseconds. Use it instead of the system clock; see docs/clocks.md.
pub(crate) use trefoil_replica::clock::now_ms as wall_ms;

/// Milliseconds since the machine started, including the time that it was suspended.
pub(crate) fn uptime_ms() -> u64 {
    trefoil_replica::clock::uptime_us().cast_unsigned() / 1_000
}
