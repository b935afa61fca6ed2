//! Decodes the records of control log format 1, which release 0.1.0 wrote.
//!
//! Format 1 has no joint configurations, and its snapshots do not say which entry introduced their
//! membership. Terms, indexes and votes carry over unchanged, so every node converts its own log.

use std::collections::BTreeSet;

use serde::Deserialize;
use trefoil_clock::NodeId;

use crate::config::Config;
use crate::entry::{Entry, LogPosition, Payload, Snapshot};

#[derive(Deserialize)]
enum PayloadV1 {
    Blank,
    Command(Vec<u8>),
    Config { voters: BTreeSet<NodeId>, learners: BTreeSet<NodeId> },
}

/// Decodes an entry record.
///
/// # Errors
/// The bytes are malformed.
pub fn entry(bytes: &[u8]) -> Result<Entry, postcard::Error> {
    let (index, term, payload) = postcard::from_bytes(bytes)?;
    let payload = match payload {
        PayloadV1::Blank => Payload::Blank,
        PayloadV1::Command(command) => Payload::Command(command),
        PayloadV1::Config { voters, learners } => Payload::Config(Config::new(voters, learners)),
    };
    Ok(Entry { index, term, payload })
}

/// Decodes a snapshot record.
///
/// # Errors
/// The bytes are malformed.
pub fn snapshot(bytes: &[u8]) -> Result<Snapshot, postcard::Error> {
    let (index, term, voters, learners, data) = postcard::from_bytes(bytes)?;
    // The latest possible position: a receiver then prefers it to every membership that it covers.
    let config_at = LogPosition { term, index };
    Ok(Snapshot { index, term, config: Config::new(voters, learners), config_at, data })
}
