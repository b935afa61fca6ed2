//! One replica's store and log: the WAL queue, recovery, snapshots, and a driver for each
//! replication mode.
//!
//! The drivers execute the decisions of `trefoil-replication`. The caller supplies threads, sockets
//! and a disk, so the server and the simulator run the same code.

#![forbid(unsafe_code)]

pub mod control;
pub mod exclusive;
pub mod export;
pub mod feed;
pub mod health;
pub mod host;
#[cfg(all(test, shuttle))]
mod interleavings;
pub mod merging;
pub mod peers;
pub mod repair;
mod replica;
pub mod single_leader;
pub mod storage;
pub mod sync;
pub mod threads;
pub mod topology;

pub use replica::{
    ClientPorts, DataOrigin, FeatureLevels, Fence, Held, HomeState, HomeStatus, Import, Replica,
    Sharding, TermCheck, WriteQuorum, good_followers, migration_mark,
};
