//! Finding damaged files and differing followers, and recovering from them.

pub mod follower_comparison;
pub mod rejoin;
pub mod scrub;
