//! Drives the cores in [`trefoil_replication::leaderless`], and routes commands to replicas.

mod primary;
mod quorum;
mod rebalance;
mod routing;

pub use rebalance::Hint;
pub use routing::NoRoute;
