//! Base backups, continuous log archiving and point-in-time restore.
//!
//! A *stream* is the log of one replication group: a single-leader cluster or one of its shards, a
//! region or a leaderless node. A [`Location`] holds base backups and log segments of one cluster's
//! streams, as described in docs/formats/backup.md.
//!
//! Invariants: only committed records are stored; a base backup exists once its manifest does,
//! which is written last and deleted first; records are identified by epoch and LSN, so the
//! archives of successive leaders can overlap or fork without corrupting each other; a history that
//! reuses positions is kept in a [`branch`] of its own.

#![forbid(unsafe_code)]

pub mod archiver;
pub mod branch;
pub mod create;
pub mod envelope;
mod error;
mod forks;
mod inventory;
pub mod keys;
pub mod layout;
pub mod lineage;
mod location;
pub mod manifest;
mod marker;
mod owners;
pub mod point;
pub mod prune;
pub mod rekey;
pub mod restore;
pub mod search;
mod spans;
#[cfg(test)]
mod tests;
pub mod timeline;
pub mod undo;
pub mod verify;

pub use error::{Error, KeyProblem, Result};
pub use inventory::Inventory;
pub use location::Location;
pub use location::profile::Section as ProfileSection;
pub use trefoil_cluster::state::SlotSet;

/// Receives the bytes done and the bytes in total.
pub type Progress<'a> = &'a dyn Fn(u64, u64);
