//! The versioned metadata that each node publishes about itself.
//!
//! Only the node itself writes its records, so (generation, counter) orders them totally and the
//! newest wins. An encoded record has at most [`RECORD_BYTES_MAX`] bytes.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, Lsn, NodeId, ShardId};

use super::identity::{Generation, Identity};

/// The largest encoded record. It fits in a datagram together with the SWIM header.
pub const RECORD_BYTES_MAX: usize = 900;

/// Whether a node stores data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum NodeKind {
    /// It holds data.
    #[default]
    Data,
    /// It votes and holds no data.
    Witness,
}

/// The health of a node's disk, by its own account.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum DiskHealth {
    /// No known problem.
    #[default]
    Healthy,
    /// Syncs are slow.
    Slow,
    /// The disk is full.
    Full,
    /// The disk returns errors.
    Failing,
}

/// A node's role in a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ShardRole {
    /// It considers itself the leader.
    Leader,
    /// It follows.
    Follower,
}

/// A node's log position in one shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardClock {
    /// The shard's keyspace.
    pub keyspace: String,
    /// The shard.
    pub shard: ShardId,
    /// The node's role in it.
    pub role: ShardRole,
    /// The last record's epoch.
    pub epoch: Epoch,
    /// The last record.
    pub lsn: Lsn,
}

/// A node's load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// Commands per second.
    pub commands_per_second: u32,
    /// Connected clients.
    pub connections: u32,
    /// Memory in use, as a percentage of the limit.
    pub memory_percent: u8,
}

/// The metadata that a node publishes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Metadata {
    /// Where clients connect.
    pub client: Option<SocketAddr>,
    /// Where clients connect with TLS.
    pub client_tls: Option<SocketAddr>,
    /// Its dedicated Sentinel port.
    pub sentinel_port: Option<u16>,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// Its release.
    pub version: String,
    /// Whether it stores data.
    pub kind: NodeKind,
    /// The shards it holds.
    pub shards: Vec<ShardClock>,
    /// Its load.
    pub load: Load,
    /// The health of its disk.
    pub disk: DiskHealth,
    /// The Raft leader, as far as the node knows.
    pub raft_leader: Option<NodeId>,
}

impl Metadata {
    /// Whether the two differ at most in LSNs and load, whose changes are rate-limited.
    pub(super) fn differs_in_numbers_only(&self, other: &Metadata) -> bool {
        let still = |metadata: &Metadata| {
            let mut still = metadata.clone();
            still.load = Load::default();
            still.shards.iter_mut().for_each(|shard| shard.lsn = Lsn::ZERO);
            still
        };
        still(self) == still(other)
    }
}

/// Whether a node is leaving.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Presence {
    /// It is not.
    #[default]
    Here,
    /// It is leaving gracefully, so its disappearance is not a failure.
    Leaving,
}

/// Orders the records of one node.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct RecordVersion {
    /// The node's generation.
    pub generation: Generation,
    /// The record's number within that generation.
    pub counter: u64,
}

/// One version of a node's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The node.
    pub identity: Identity,
    /// The record's number within the generation; 0 if none has been published.
    pub counter: u64,
    /// Whether the node is leaving.
    pub presence: Presence,
    /// The metadata.
    pub metadata: Metadata,
}

/// A record is longer than [`RECORD_BYTES_MAX`]. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this node's gossip record is {bytes} bytes; the limit is {RECORD_BYTES_MAX}")]
pub struct RecordTooBig {
    /// Its length.
    pub bytes: usize,
}

impl NodeRecord {
    /// A record that was never published.
    #[must_use]
    pub fn new(identity: Identity, metadata: Metadata) -> NodeRecord {
        NodeRecord { identity, counter: 0, presence: Presence::Here, metadata }
    }

    /// Its version.
    #[must_use]
    pub fn version(&self) -> RecordVersion {
        RecordVersion { generation: self.identity.generation, counter: self.counter }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, RecordTooBig> {
        let bytes = postcard::to_vec(self).expect("a record is plain data");
        match bytes.len() {
            len if len <= RECORD_BYTES_MAX => Ok(bytes),
            len => Err(RecordTooBig { bytes: len }),
        }
    }

    /// Returns `None` if the bytes are malformed or too long.
    pub(super) fn decode(bytes: &[u8]) -> Option<NodeRecord> {
        if bytes.len() > RECORD_BYTES_MAX {
            return None;
        }
        match postcard::take_from_bytes(bytes) {
            Ok((record, [])) => Some(record),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> NodeRecord {
        let address = SocketAddr::from(([10, 0, 0, 1], 7379));
        let identity = Identity { id: NodeId(u128::MAX), generation: Generation(3), address };
        let shards = vec![ShardClock {
            keyspace: "default".into(),
            shard: ShardId(0),
            role: ShardRole::Leader,
            epoch: Epoch(2),
            lsn: Lsn(77),
        }];
        let metadata = Metadata { region: "north".into(), shards, ..Metadata::default() };
        NodeRecord { counter: 4, ..NodeRecord::new(identity, metadata) }
    }

    #[test]
    fn a_record_round_trips_through_its_encoding() {
        let bytes = record().encode().expect("the record fits");
        assert_eq!(NodeRecord::decode(&bytes), Some(record()));
        assert_eq!(NodeRecord::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(NodeRecord::decode(&[bytes.as_slice(), &[0]].concat()), None);
    }

    #[test]
    fn the_length_of_a_record_is_limited() {
        let mut record = record();
        let room = RECORD_BYTES_MAX - record.encode().expect("the record fits").len();
        // The encoding already includes five letters, and a length of 128 or more takes another
        // byte.
        record.metadata.region = "n".repeat(room + 5 - 1);
        let longest = record.encode().expect("the record fits exactly");
        assert_eq!(longest.len(), RECORD_BYTES_MAX);
        record.metadata.region.push('n');
        assert_eq!(record.encode(), Err(RecordTooBig { bytes: RECORD_BYTES_MAX + 1 }));
        assert_eq!(NodeRecord::decode(&postcard::to_vec(&record).expect("plain")), None);
    }

    #[test]
    fn lsns_and_load_count_as_numbers_only() {
        let (before, mut after) = (record().metadata, record().metadata);
        after.shards[0].lsn = Lsn(90);
        after.load.commands_per_second = 10;
        assert!(before.differs_in_numbers_only(&after));
        after.shards[0].epoch = Epoch(3);
        assert!(!before.differs_in_numbers_only(&after));
    }

    #[test]
    fn a_later_generation_is_newer_than_any_counter() {
        let version =
            |generation, counter| RecordVersion { generation: Generation(generation), counter };
        assert!(version(2, 0) > version(1, 99) && version(1, 2) > version(1, 1));
    }
}
