//! The state of replication from and to Redis servers. Commands read it; the `migrate` crate runs
//! the links.

mod coverage;
mod slots;
mod status;

use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use trefoil_clock::{Lsn, SortedMap};
use trefoil_store::catalog::Change;

use crate::storage::snapshot::state::SnapshotStatus;
pub use coverage::{Coverage, Cutover};
pub use slots::{InvalidSlots, Slots};
pub use status::{LinkPhase, LinkStatus, SourceSettings, SourceStatus};

/// The catalog entry that names the followed server. Entries whose names start with this are the
/// same in all shards.
pub const SOURCE: &[u8] = b"source";
/// The catalog entry with the position in that server's replication stream.
pub const POSITION: &[u8] = b"position";
/// The catalog entry that exists from when the link stops until it has got past the cause.
pub const STOPPED: &[u8] = b"stopped";
/// The value of [`POSITION`] while the data is incomplete.
pub const LOADING: &str = "loading";
const CLUSTER_PREFIX: &str = "cluster://";

/// The result of a probe is dropped after this time, in case its client has disconnected.
const PROBE_LIFETIME_MS: u64 = 60_000;

/// The Redis server that a cluster follows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    /// Its host name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The time of the REPLICAOF, which tells a repeated command from the first.
    pub since_ms: u64,
    /// The region or leaderless node that runs the link. Empty in single-leader mode.
    pub region: String,
    /// The server is a node of a Redis Cluster, all of whose primaries are followed.
    pub is_cluster: bool,
}

impl Source {
    /// Whether the source has this address.
    #[must_use]
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        self.port == port && self.host.eq_ignore_ascii_case(host)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let prefix = if self.is_cluster { CLUSTER_PREFIX } else { "" };
        format!("{prefix}{} {} {} {}", self.host, self.port, self.since_ms, self.region).into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Source> {
        let [host, port, since_ms, region] = words(bytes)?;
        Some(Source {
            host: host.strip_prefix(CLUSTER_PREFIX).unwrap_or(host).into(),
            is_cluster: host.starts_with(CLUSTER_PREFIX),
            port: port.parse().ok()?,
            since_ms: since_ms.parse().ok()?,
            region: region.into(),
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// A point between two transactions of the source's replication stream.
#[derive(Clone, Debug)]
pub struct Position {
    /// The replication id.
    pub id: String,
    /// The number of bytes applied.
    pub offset: u64,
    /// The selected database.
    pub db: u64,
}

impl Position {
    /// Returns `None` unless the entry was stored as [`Progress::At`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Position> {
        let [id, offset, db] = words(bytes)?;
        Some(Position { id: id.into(), offset: offset.parse().ok()?, db: db.parse().ok()? })
    }
}

fn words<const N: usize>(bytes: &[u8]) -> Option<[&str; N]> {
    str::from_utf8(bytes).ok()?.splitn(N, ' ').collect::<Vec<_>>().try_into().ok()
}

/// The relation between the data and the source's stream.
#[derive(Clone, Copy)]
pub enum Progress<'p> {
    /// The data is part of an RDB, and must not be read.
    Loading,
    /// A batch of commands is applied in part.
    Unknown,
    /// The data equals the source's at this position.
    At(&'p Position),
}

impl Progress<'_> {
    /// The catalog change that stores it under `name`.
    #[must_use]
    pub fn change(self, name: &[u8]) -> Change {
        let value = match self {
            Progress::Loading => LOADING.into(),
            Progress::Unknown => "unknown".into(),
            Progress::At(Position { id, offset, db }) => format!("{id} {offset} {db}"),
        };
        Change { name: name.into(), value: Some(value.into()) }
    }
}

/// The command with which a client starts to replicate.
#[derive(Clone, Debug)]
pub enum SyncRequest {
    /// SYNC.
    Sync,
    /// PSYNC.
    Psync {
        /// The replication id of the client's data.
        id: Vec<u8>,
        /// The number of bytes that the client has applied.
        offset: Option<u64>,
    },
}

/// A client's REPLCONF options and its request.
#[derive(Clone, Default, Debug)]
pub struct Handshake {
    /// The port on which the replica listens.
    pub port: u16,
    /// Only Valkey announces a version.
    pub is_valkey: bool,
    /// The replica accepts a new replication id in a partial resync (`capa psync2`).
    pub changes_id: bool,
    /// The client wants no command stream.
    pub is_rdb_only: bool,
    /// The client wants only an RDB of the function libraries.
    pub is_functions_only: bool,
    /// Once this is set, the connection leaves its event loop.
    pub request: Option<SyncRequest>,
}

impl Handshake {
    /// Whether the client counts and acknowledges offsets.
    #[must_use]
    pub fn is_psync(&self) -> bool {
        matches!(self.request, Some(SyncRequest::Psync { .. }))
    }
}

/// A Redis server that follows this node.
#[derive(Clone, Copy, Debug)]
pub struct RedisReplica {
    /// Its address.
    pub ip: IpAddr,
    /// The port on which it listens.
    pub port: u16,
    /// The last record that it has applied, or `None` during a full sync.
    pub acknowledged: Option<Lsn>,
    /// The time of its last acknowledgement, in Unix milliseconds.
    pub received_ms: u64,
}

/// The software that answers at an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerKind {
    /// A Trefoil node.
    Trefoil,
    /// Redis or Valkey. It may be a node of a cluster if it refused the login.
    Redis,
    /// A node of a Redis or Valkey Cluster.
    RedisCluster,
}

/// The kind of a server, or the reason why it did not answer.
pub type ProbeResult = Result<ServerKind, String>;

/// The shared state of a node's Redis links.
#[derive(Default)]
pub struct RedisLinks {
    /// The requests for an RDB file. They are served only if `writes_rdb` is set.
    pub rdb_saves: SnapshotStatus,
    /// Whether SAVE and BGSAVE write an RDB file.
    pub writes_rdb: AtomicBool,
    status: Mutex<SourceStatus>,
    replicas: Mutex<SortedMap<u64, RedisReplica>>,
    /// By client id.
    probes: Mutex<SortedMap<u64, (Source, Option<ProbeResult>)>>,
    can_probe: AtomicBool,
    /// Why a standalone node cannot tell whether the target of its REPLICAOF is a Redis server.
    target_error: Mutex<Option<(Source, String)>>,
    /// A source that is about to be written to the catalog.
    pub(crate) adopting: Mutex<Option<Source>>,
    /// The catalog version that the replica's flags reflect.
    pub(crate) noticed_version: AtomicU64,
}

impl RedisLinks {
    /// The links to the source.
    pub fn status(&self) -> MutexGuard<'_, SourceStatus> {
        lock(&self.status)
    }

    /// The connected Redis replicas, by client id.
    pub fn replicas(&self) -> MutexGuard<'_, SortedMap<u64, RedisReplica>> {
        lock(&self.replicas)
    }

    /// Promises that a thread calls [`RedisLinks::run_probes`].
    pub fn enable_probes(&self) {
        self.can_probe.store(true, Relaxed);
    }

    /// Starts a probe for a client, and returns its result once there is one.
    pub fn probe(&self, client: u64, target: &Source) -> Option<ProbeResult> {
        if !self.can_probe.load(Relaxed) {
            return Some(Ok(ServerKind::Trefoil));
        }
        let mut probes = lock(&self.probes);
        probes.retain(|&id, (probed, _)| id != client || probed.is_at(&target.host, target.port));
        probes.entry(client).or_insert_with(|| (target.clone(), None)).1.clone()
    }

    /// Whether [`RedisLinks::run_probes`] has anything to answer or to expire.
    pub fn has_probes(&self) -> bool {
        !lock(&self.probes).is_empty()
    }

    /// Forgets a client's probe.
    pub fn end_probe(&self, client: u64) {
        lock(&self.probes).remove(&client);
    }

    /// Records the result of a standalone node's attempt to identify the target of its REPLICAOF.
    pub fn set_target_error(&self, error: Option<(Source, String)>) {
        *lock(&self.target_error) = error;
    }

    /// The error of that attempt, if it was made at this address.
    pub fn target_error(&self, host: &str, port: u16) -> Option<String> {
        let last = lock(&self.target_error).clone();
        last.filter(|(target, _)| target.is_at(host, port)).map(|(_, error)| error)
    }

    /// Answers the waiting probes.
    pub fn run_probes(&self, now_ms: u64, probe: impl Fn(&Source) -> ProbeResult) {
        lock(&self.probes).retain(|_, (target, _)| target.since_ms + PROBE_LIFETIME_MS > now_ms);
        let probes = lock(&self.probes).clone();
        for (client, (target, _)) in probes.into_iter().filter(|(_, (_, result))| result.is_none())
        {
            let result = probe(&target);
            lock(&self.probes).entry(client).and_modify(|entry| *entry = (target, Some(result)));
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use trefoil_clock::ShardId;

    use super::*;

    #[test]
    fn stored_entries_keep_their_bytes() {
        for (bytes, is_cluster) in [(&b"db 6379 17 "[..], false), (b"cluster://db 6379 17 ", true)]
        {
            let source = Source::decode(bytes).expect("a source");
            assert!(source.is_at("db", 6379) && source.is_cluster == is_cluster);
            assert_eq!(source.encode(), bytes);
        }
        for bytes in [&b"17 following 0-99,250,16383"[..], b"17 ended "] {
            let change = Coverage::decode(bytes).expect("a coverage").change(ShardId(2));
            assert_eq!(change, Change { name: b"source.2".into(), value: Some(bytes.into()) });
        }
        for slots in ["16384", "5-4", "1,,2", "-1", "a"] {
            assert_eq!(slots.parse::<Slots>(), Err(InvalidSlots), "{slots}");
        }
    }
}
