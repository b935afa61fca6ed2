//! memcached's text, meta and binary protocols, translated to RESP and back.
//!
//! A [`Gateway`] turns each request of a connection into one or more ordinary commands, most of
//! them named `MC.*`, and turns their replies into memcached responses. Authentication, ACLs,
//! forwarding and reply gating therefore see only RESP. This crate does no I/O and has no access
//! to the data.

#![forbid(unsafe_code)]

mod binary;
mod counters;
mod format;
mod gateway;
mod line;
mod meta;
mod numbers;
mod options;
mod queue;
mod reply;
mod request;
mod stats;
#[cfg(test)]
mod tests;
mod text;

pub use gateway::Gateway;
pub use numbers::parse_counter;
pub use options::{Options, deadline_ms};
pub use reply::{Refusal, state};
pub use request::Login;
pub use stats::Service;

/// The memcached release whose behavior is implemented. Clients choose features by it.
const VERSION: &str = "1.6.18";

/// The longest key, in bytes.
const KEY_LEN_MAX: usize = 250;
