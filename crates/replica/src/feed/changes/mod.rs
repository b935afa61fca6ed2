//! The changes feed: turns committed log records into events (docs/changes.md, ADR 58).
//!
//! [`feed`] advances a cursor over all logs of the cluster. It asks a node for each log, where a
//! [`LogReader`] answers the [`Request`]. The caller supplies threads, time and the network.
//!
//! Invariants: an event shows only committed data. Events are dropped only by the reader's filter,
//! because they are void, or because a later event has the key's whole value. Anything else is an
//! error.

mod causal;
mod databases;
mod drain;
mod encoded;
mod error;
mod events;
pub mod feed;
mod fetch;
mod migration;
mod other_copies;
mod position;
mod quiet;
mod records;
mod request;
mod targets;

pub use databases::Databases;
pub use encoded::Encoded;
pub use error::FeedError;
pub use fetch::LogReader;
pub use other_copies::fetch_from_any_copy;
pub use request::{Fetched, Query, Reading, Request};
