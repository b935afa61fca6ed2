//! A leader and its followers: roles and positions, applying records, sessions and slot moves.
//!
//! A region is such a group too. [`crate::peers::driver`] runs the state machine of each role.

pub mod applier;
pub mod apply_queue;
pub mod completions;
pub mod diverged;
pub mod follower_view;
pub mod replication;
pub mod sessions;
pub mod slots;
