//! The data directory: the write-ahead log, snapshots, the small files, and recovery from them.

pub mod committed_log;
pub mod data_dir;
pub mod identity;
pub(crate) mod log_reader;
pub mod manifest;
pub mod metadata;
pub mod preflight;
pub mod recovery;
pub mod snapshot;
pub mod upgrade;
pub mod wal;
pub mod wal_tasks;
