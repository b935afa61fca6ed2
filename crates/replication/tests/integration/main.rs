//! Tests of the replication cores: golden scripts, interleavings and invalid messages.

mod golden;
mod hostile_messages;
mod interleavings;
mod long_links;
