//! The protocols that use forwarding links for something other than a client's commands.

mod bus;
mod census;
mod events;
mod eviction;
mod framed;
mod messages;

pub(super) use bus::Bus;
pub(super) use census::CensusStreams;
pub(super) use events::{EventStreams, NOT_PERMITTED};
pub(super) use eviction::EvictionStreams;
pub(super) use messages::MessageStreams;
