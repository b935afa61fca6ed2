//! The replication protocols as pure state machines, one module for each mode.

#![forbid(unsafe_code)]

pub mod leaderless;
pub mod multi_leader;
pub mod single_leader;
