//! Sections about a leader and one follower, against Valkey and its replica.
//!
//! The leader has a core of its own, and the follower shares the load generator's.

mod full_sync;
mod lag;
mod lag_probe;
mod pair;

pub(super) use full_sync::full_sync;
pub(super) use lag::lag;
pub(super) use pair::{await_no_rewrite, valkey_replication_flags};
