//! Identifiers, log positions and logical clocks.
//!
//! This crate depends on no other Trefoil crate and does no I/O. Each kind of number has its own
//! type, so an LSN cannot be passed where an epoch is expected.
//!
//! * Single-leader mode names a record by its [`Position`], as Raft does by term and index.
//! * Multi-leader and leaderless modes name a record by its [`Dot`], summarize a replica with a
//!   [`VersionVector`], and find causally stable records with a [`MatrixClock`].
//! * [`HlcClock`] issues the timestamps, and [`Timekeeper`] decides the time that it follows.
//! * [`SortedMap`] and [`SortedSet`] hold an entry for each node, region, shard or link.
//!
//! Invariants:
//! * `(shard, origin, lsn)` identifies one record. An origin's LSNs start at 1 and have no gaps.
//! * A restart begins a new [`Epoch`], unless the last synced write was a clean-stop marker.
//! * The timestamps of one [`HlcClock`] strictly increase.

#![forbid(unsafe_code)]

pub mod defect;
mod epoch;
mod hlc;
mod id;
mod level;
mod matrix;
mod shards;
pub mod sorted;
mod timekeeper;
mod vector;

pub use epoch::{EpochEntry, EpochTable, Position};
pub use hlc::{Hlc, HlcClock, paced_ms};
pub use id::{ClusterId, Epoch, Identity, Lsn, NodeId, Origin, RegionId, ShardId};
pub use level::FeatureLevel;
pub use matrix::MatrixClock;
pub use shards::{SHARDS, Shards};
pub use sorted::{SortedMap, SortedSet};
pub use timekeeper::{ClockInputs, ClockReport, ClockState, ClockStatus, SavedClock, Timekeeper};
pub use vector::{Dot, VersionVector};
