//! Pub/sub on one node: its subscriptions, and the paths of messages, keyspace events and censuses.
//!
//! The streams between nodes are in `event_loop::side_streams`. Workers pass deliveries and
//! censuses to each other as [`Mail`](crate::mail::Mail), and each session lists its own
//! subscriptions.

pub(crate) mod batches;
mod broadcast;
mod census;
mod events;
mod hub;
pub(crate) mod messages;
mod pushes;
mod taps;

pub use broadcast::RelaySource;
pub(crate) use census::Enrollment;
pub(crate) use events::EventCoverage;
pub use hub::Hub;
pub(crate) use pushes::EarlyPushes;
pub use taps::{Tap, Taps};

/// The role of the process at the other end of a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Neighbor {
    Leader,
    /// A follower or a proxy.
    Follower,
    /// Another leaderless node, or the leader of another shard or region.
    Peer,
}
