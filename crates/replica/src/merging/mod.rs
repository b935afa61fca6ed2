//! The multi-leader and leaderless modes, in which all members accept writes and merge them.

pub mod homes;
pub mod leaderless;
pub mod membership;
pub mod multi_leader;
pub mod ordered_writes;
pub mod state;
