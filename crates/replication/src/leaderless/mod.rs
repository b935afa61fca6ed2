//! Leaderless replication: Dynamo-style quorums on top of the multi-leader links.
//!
//! Quorums compare log positions, not values. A replica that has merged a peer's log up to some
//! position has everything that the peer had there. A write therefore waits until `w` replicas
//! acknowledge its LSN, and a read waits for a read barrier through which it catches up with `r`
//! replicas. [`Quorum`] runs that protocol and publishes [`Watermarks`], which workers read without
//! a lock. With `n` set, [`Membership`] says which nodes store each partition, and the
//! [`Rebalancer`] moves them. Conditional commands need one winner, so [`Primaries`] elects a
//! replica per partition to run them.
//!
//! The types that other crates share, such as `Shards` and `ShardId`, call a partition a shard.

mod backlog;
mod doubt;
mod expiry;
mod first_replicas;
mod hedging;
mod hints;
mod level;
mod membership;
mod outbound;
mod ownership;
mod participants;
mod preference_lists;
mod primary;
mod quorum;
mod read_barrier;
mod read_lease;
mod rebalance;
mod round;
mod staleness;
mod watermarks;

pub use expiry::{ExpiryGate, ExpiryInput};
pub use level::{LOCAL, QUORUM, QUORUMS, Quorums, majority, quorum};
pub use membership::{Membership, zones};
pub use outbound::{Outbound, SendPosition};
pub use ownership::PeerPartitions;
pub use participants::{Requirement, Unavailable};
pub use preference_lists::PreferenceLists;
pub use primary::{
    Admitted, Arrival, Correction, LocalRecords, Primaries, PrimaryAction, PrimaryRoute,
    PrimaryView, Screened, Term, Transferred, claim_entry,
};
pub use quorum::{Delivered, Header, LocalLog, Quorum, QuorumAction};
pub use rebalance::{RebalanceAction, RebalanceView, Rebalancer};
pub use round::{Demand, Hedges, Round, RoundInput};
pub use watermarks::Watermarks;
