//! The replication protocols as pure state machines, one module for each mode.

pub mod single_leader;
