//! One replica's store and log: the WAL queue, recovery, snapshots, and a driver for each
//! replication mode.
//!
//! The drivers execute the decisions of `trefoil-replication`. The caller supplies threads, sockets
//! and a disk, so the server and the simulator run the same code.

#![forbid(unsafe_code)]

pub mod applier;
pub mod apply_queue;
pub mod backup_state;
pub mod capacity;
pub mod change_slots;
pub mod changes;
pub mod clock;
pub mod clock_driver;
pub mod committed_log;
pub mod completions;
pub mod compression;
pub mod control;
pub mod control_plane;
pub mod data_dir;
mod disk_usage;
pub mod diverged;
pub mod exclusive;
pub mod export;
pub mod fingerprint;
pub mod follower_comparison;
pub mod follower_view;
pub mod health;
pub mod homes;
pub mod host;
pub mod identity;
#[cfg(all(test, shuttle))]
mod interleavings;
pub mod leaderless;
pub mod level_poller;
pub mod link;
mod log_reader;
pub mod lost_record;
pub mod manifest;
pub mod membership;
pub mod metadata;
pub mod multi_leader;
pub mod naming;
pub mod notify;
pub mod ordered_writes;
pub mod outbox;
pub mod policy;
pub mod preflight;
pub mod problems;
pub mod readiness;
pub mod recovery;
pub mod redis_links;
pub mod regions;
pub mod rejoin;
pub mod rejoin_state;
pub mod removal;
mod replica;
pub mod replication;
mod scrub;
pub mod scrub_status;
pub mod sessions;
pub mod single_leader;
pub mod slots;
pub mod snapshot;
pub mod snapshot_status;
pub mod sync;
pub mod wal;
pub mod wal_tasks;
pub mod watchdog;
pub mod witness_users;

pub use replica::{
    ClientPorts, DataOrigin, FeatureLevels, Fence, Held, HomeState, HomeStatus, Import, Replica,
    Sharding, WriteQuorum, good_followers, migration_mark,
};
