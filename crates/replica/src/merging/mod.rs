//! The multi-leader and leaderless modes, in which all members accept writes and merge them.
//!
//! [`state::Merging`] holds the cores and their locks, which only this folder can reach.
//! [`multi_leader`] and [`leaderless`] drive them, and `operations` serves the rest of the node.

pub mod homes;
pub mod leaderless;
pub mod membership;
pub mod multi_leader;
pub(crate) mod operations;
pub mod ordered_writes;
pub mod state;
