//! Drives the cores in [`trefoil_replication::leaderless`], and routes commands to replicas.

mod doubt;
mod event_sources;
mod expiry;
mod primary;
mod provisional;
mod quorum;
mod rebalance;
mod routing;
mod zones;

pub use rebalance::Hint;
pub use routing::NoRoute;
pub use zones::ZoneGroup;
