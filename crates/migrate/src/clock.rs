//! The node's time, which is the system clock in a tool.

pub(crate) use trefoil_replica::control::clock::now_ms as wall_ms;
