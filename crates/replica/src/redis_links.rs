//! The state of replication from and to Redis servers. Commands read it; the `migrate` crate runs the links.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use trefoil_clock::Lsn;
use trefoil_store::catalog::Change;

/// The catalog entry that names the followed server.
pub const SOURCE: &[u8] = b"source";
/// The catalog entry with the position in that server's replication stream.
pub const POSITION: &[u8] = b"position";
pub(crate) const LOADING: &str = "loading";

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
}

impl Source {
    /// Whether the source has this address.
    #[must_use]
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        self.port == port && self.host.eq_ignore_ascii_case(host)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        format!("{} {} {} {}", self.host, self.port, self.since_ms, self.region).into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Source> {
        let [host, port, since_ms, region] = words(bytes)?;
        Some(Source {
            host: host.into(),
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
    pub(crate) fn decode(bytes: &[u8]) -> Option<Position> {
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
    /// The catalog change that stores it.
    #[must_use]
    pub fn change(self) -> Change {
        let value = match self {
            Progress::Loading => LOADING.into(),
            Progress::Unknown => "unknown".into(),
            Progress::At(Position { id, offset, db }) => format!("{id} {offset} {db}"),
        };
        Change { name: POSITION.into(), value: Some(value.into()) }
    }
}

/// The activity of the link to the source.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum LinkPhase {
    /// Connecting, or waiting to retry.
    #[default]
    Connecting,
    /// Receiving and verifying an RDB.
    Downloading,
    /// Replacing the data.
    Loading,
    /// Applying commands.
    Streaming,
    /// Waiting for the operator, after data that cannot be applied.
    Stopped,
}

/// The link to the source, on the node that runs it. Offsets count bytes of the source's stream.
#[derive(Clone, Default, Debug)]
pub struct SourceStatus {
    /// The current activity.
    pub phase: LinkPhase,
    /// The reason why the link is down.
    pub error: Option<String>,
    /// The end of the stream when the source was last polled.
    pub source_offset: Option<u64>,
    /// The end of the bytes received.
    pub received_offset: u64,
    /// The end of the bytes whose records are committed.
    pub committed_offset: u64,
    /// The time of the last input, in Unix milliseconds.
    pub received_ms: u64,
    /// The bytes of the last RDB that have arrived.
    pub sync_bytes: u64,
    /// The number of unsupported keys and commands that were left out.
    pub skipped: u64,
}

impl SourceStatus {
    /// Records that the link works and has reached `phase`.
    pub fn enter(&mut self, phase: LinkPhase) {
        (self.phase, self.error) = (phase, None);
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

/// Whether a server is Redis or Valkey, or the reason why it did not answer.
pub type ProbeResult = Result<bool, String>;

/// The shared state of a node's Redis links.
#[derive(Default)]
pub struct RedisLinks {
    status: Mutex<SourceStatus>,
    replicas: Mutex<BTreeMap<u64, RedisReplica>>,
    /// By client id.
    probes: Mutex<BTreeMap<u64, (Source, Option<ProbeResult>)>>,
    can_probe: AtomicBool,
    /// A source that is about to be written to the catalog.
    pub(crate) adopting: Mutex<Option<Source>>,
    /// The catalog version that the replica's flags reflect.
    pub(crate) noticed_version: AtomicU64,
}

impl RedisLinks {
    /// The link to the source.
    pub fn status(&self) -> MutexGuard<'_, SourceStatus> {
        lock(&self.status)
    }

    /// The connected Redis replicas, by client id.
    pub fn replicas(&self) -> MutexGuard<'_, BTreeMap<u64, RedisReplica>> {
        lock(&self.replicas)
    }

    /// Promises that a thread calls [`RedisLinks::run_probes`].
    pub fn enable_probes(&self) {
        self.can_probe.store(true, Relaxed);
    }

    /// Starts a probe for a client, and returns its result once there is one.
    pub fn probe(&self, client: u64, target: &Source) -> Option<ProbeResult> {
        if !self.can_probe.load(Relaxed) {
            return Some(Ok(false));
        }
        let mut probes = lock(&self.probes);
        probes.retain(|&id, (probed, _)| id != client || probed.is_at(&target.host, target.port));
        probes.entry(client).or_insert_with(|| (target.clone(), None)).1.clone()
    }

    /// Forgets a client's probe.
    pub fn end_probe(&self, client: u64) {
        lock(&self.probes).remove(&client);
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
