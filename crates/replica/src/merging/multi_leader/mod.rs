//! Drives the cores in [`trefoil_replication::multi_leader`]: ships the local log to peers and
//! merges theirs.
//!
//! The peer thread runs a [`WalSender`] for each subscriber. A [`WalReceiver`] for each peer passes
//! each message to `on_message`, `deliver` and `on_delivered` of
//! [`crate::merging::state::Merging`], and calls `tick` in between. The [`ReceiverSet`] decides
//! which receivers exist.

mod admission;
mod comparison;
mod home_confirmation;
mod homes;
mod inbound;
#[cfg(all(test, shuttle))]
mod interleavings;
mod lane;
mod majority_home;
mod merge;
mod notes;
mod outage;
mod outbound;
mod progress;
mod receiver;
mod receiver_set;
mod recent;
mod reconfigure;
mod samples;
mod sender;
mod spanning;
mod start_search;
mod state_transfer;
#[cfg(all(test, not(shuttle)))]
mod tests;
mod wal_receiver;

pub(crate) use comparison::Inspection;
pub use inbound::ReceiverHost;
pub use merge::Delivery;
pub(crate) use outbound::{OutboundLink, SendContext};
pub use receiver_set::ReceiverSet;
pub(crate) use recent::RecentRecords;
pub use sender::{LogBounds, SendError, WalSender};
pub use wal_receiver::WalReceiver;
