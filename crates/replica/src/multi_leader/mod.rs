//! Drives the cores in [`trefoil_replication::multi_leader`]: ships the local log to peers and
//! merges theirs.
//!
//! The peer thread runs a [`WalSender`] for each subscriber. One receiver thread per peer passes
//! each message to `on_message`, `deliver` and `on_delivered` of [`crate::regions::Regions`], and
//! calls `tick` in between.

mod admission;
mod compression;
mod merge;
mod outbound;
mod progress;
mod receiver;
mod reconfigure;
mod sender;
mod state_transfer;
mod verify;

pub use admission::refusal;
pub use compression::decompress;
pub use merge::Delivery;
pub(crate) use outbound::{OutboundLink, SendContext};
pub use sender::{LogBounds, SendError, WalSender};
