//! The process's two clocks.

/// The node's time in Unix milliseconds. Use it instead of the system clock; see docs/clocks.md.
pub(crate) use trefoil_replica::control::clock::now_ms as wall_ms;
pub(crate) use trefoil_transport::clock::uptime_ms;
