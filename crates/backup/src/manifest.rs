//! The manifest of a base backup, stored as JSON.

use serde::{Deserialize, Serialize};
use trefoil_clock::{ClusterId, Position, Shards};
use trefoil_replica::DataOrigin;

use crate::layout::{BASES, is_component, split_stream};
use crate::point::Point;

/// A complete base backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The start time and a random suffix; also the name of the backup's folder.
    pub id: String,
    /// When the backup started, in Unix milliseconds.
    pub started_ms: u64,
    /// A server took the backup, and may delete it when `backup-retention` has passed.
    pub scheduled: bool,
    /// In a scheduled backup: the segments that follow it start at or after this position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_from: Option<Position>,
    /// One part, or several if the cluster is sharded or its keys are partitioned.
    pub parts: Vec<Part>,
}

/// One node's snapshot, with the log records that make it consistent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The stream that the data belongs to.
    pub source: Source,
    /// The last record in the part.
    pub end: Point,
    /// Keys in the snapshot.
    pub keys: u64,
    /// The snapshot file, cut into chunks.
    pub snapshot: Vec<Chunk>,
    /// The runs from the snapshot's start to `end`, cut into chunks.
    pub log: Vec<Chunk>,
}

/// A stream and its place in the cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Source {
    /// The replication group's cluster id, its member or shard number, and any branch but `main`.
    pub stream: String,
    /// The name of the region or leaderless node; empty in single-leader mode.
    pub member: String,
    /// The names of all members, by member number.
    pub members: Vec<String>,
    /// A bitmap of the shards that the node served, if the keys are partitioned.
    pub shards: Option<u64>,
    /// The stream is a shard of a single-leader cluster, so it may lack slots.
    #[serde(default)]
    pub sharded: bool,
}

/// A file of a base backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The name within the backup's folder.
    pub file: String,
    /// The stored size.
    pub bytes: u64,
}

impl Manifest {
    /// Parses the manifest of the backup `id`. None: it is invalid.
    #[must_use]
    pub fn decode(id: &str, content: &[u8]) -> Option<Manifest> {
        let manifest: Manifest = serde_json::from_slice(content).ok()?;
        let is_valid = manifest.id == id
            && !manifest.parts.is_empty()
            && manifest.parts.iter().all(|part| is_component(&part.source.stream))
            && manifest.chunks().all(|chunk| is_component(&chunk.file) && chunk.bytes < 1 << 32);
        is_valid.then_some(manifest)
    }

    /// The stored size of all chunks.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.chunks().map(|chunk| chunk.bytes).sum()
    }

    pub(crate) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.parts.iter().flat_map(|part| part.snapshot.iter().chain(&part.log))
    }

    /// Frees the lists of chunks, which planning does not need.
    pub(crate) fn forget_chunks(&mut self) {
        for part in &mut self.parts {
            (part.snapshot, part.log) = (Vec::new(), Vec::new());
        }
    }

    pub(crate) fn path(&self, file: &str) -> String {
        format!("{BASES}/{}/{file}", self.id)
    }
}

impl Source {
    /// The stream's id without its branch.
    #[must_use]
    pub fn trunk(&self) -> &str {
        split_stream(&self.stream).0
    }

    /// The name of the stream's branch.
    #[must_use]
    pub fn branch(&self) -> &str {
        split_stream(&self.stream).1
    }

    /// Whether the stream is from a multi-leader or leaderless cluster.
    #[must_use]
    pub fn is_crdt(&self) -> bool {
        !self.member.is_empty()
    }

    /// The shards that the stream has keys of.
    #[must_use]
    pub fn served(&self) -> Shards {
        self.shards.map_or(Shards::DATA, Shards::of_bits).among(Shards::DATA)
    }

    /// The shard of a single-leader cluster that wrote the stream; 0 if the cluster is unsharded.
    #[must_use]
    pub fn shard(&self) -> Option<u32> {
        self.trunk().rsplit_once('-').filter(|_| !self.is_crdt())?.1.parse().ok()
    }

    /// The member's name, the shard's number, or the start of the stream's id.
    #[must_use]
    pub fn label(&self) -> String {
        self.label_if(self.sharded)
    }

    /// Like [`Source::label`], for a cluster that may have been sharded since.
    pub(crate) fn label_if(&self, is_sharded: bool) -> String {
        match self.shard().filter(|_| is_sharded) {
            Some(shard) => format!("shard-{shard}"),
            None if self.is_crdt() => self.member.clone(),
            None => self.stream.chars().take(8).collect(),
        }
    }

    fn cluster(&self) -> &str {
        self.trunk().rsplit_once('-').map_or(&self.stream, |(cluster, _)| cluster)
    }

    /// The origin of the stream's data, unless its catalog has one.
    pub(crate) fn implied_origin(&self) -> DataOrigin {
        DataOrigin::implied_by(ClusterId(u128::from_str_radix(self.cluster(), 16).unwrap_or(0)))
    }

    /// The member's number. A name is only reused after its previous holder has been removed.
    pub(crate) fn number(&self) -> Option<usize> {
        self.members.iter().rposition(|name| *name == self.member)
    }

    /// Whether the two streams cannot belong to one cluster. Member lists only grow at their end.
    #[must_use]
    pub fn conflicts_with(&self, other: &Source) -> bool {
        if !self.is_crdt() && !other.is_crdt() {
            return self.cluster() != other.cluster();
        }
        self.trunk() != other.trunk()
            && (self.number() == other.number()
                || self.is_crdt() != other.is_crdt()
                || self.shards.is_some() != other.shards.is_some()
                || self.members.iter().zip(&other.members).any(|(a, b)| a != b))
    }
}
