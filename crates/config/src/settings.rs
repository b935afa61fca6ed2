//! The current configuration values. Hot paths read them as relaxed atomics, without locks.
//!
//! The parameter registry defines their names, syntax and ranges.

mod backup;
pub(crate) mod client_memory;
mod freshness;
mod limits;
mod logging;
mod memcache;
mod migration;
mod network;
mod postgres;
pub(crate) mod presentation;
mod process;
mod proxy;
mod replication;
mod scrub;
pub mod secrets;
mod sharding;
mod timing;
mod websocket;

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{OnceLock, PoisonError, RwLock};

use trefoil_clock::{SortedMap, SortedSet};
use trefoil_replication::single_leader::AckPolicy;
use trefoil_store::eviction::{Policy, Ranking};
use trefoil_store::walk::Population;

use crate::{SavePoint, Value};
use secrets::Secret;

pub use backup::BackupSettings;
pub use freshness::{FollowerWrites, FreshnessSettings};
pub use limits::LimitSettings;
pub use logging::LoggingSettings;
pub use memcache::MemcacheSettings;
pub use migration::{MigrationSettings, SaveRdb};
pub use network::NetworkSettings;
pub(crate) use network::is_node_name;
pub use postgres::PostgresSettings;
pub use presentation::PresentationSettings;
pub(crate) use process::Override;
pub use process::{Directive, EnvironmentReport, ProcessSettings};
pub use proxy::ProxySettings;
pub(crate) use replication::COMPRESSIONS;
pub use replication::{
    COPIES, LOCAL, MEMBER_KINDS, OrderedWrites, QUORUM, QUORUMS, Quorums, ReplicationSettings,
    majority, quorum,
};
pub use scrub::ScrubSettings;
pub use sharding::ShardingSettings;
pub use timing::TimingSettings;
pub use websocket::WebSocketSettings;

/// The current values of all parameters.
pub struct Settings {
    /// The memory limit in bytes, above which keys are evicted or writes refused; 0 for none.
    pub maxmemory: AtomicU64,
    /// The eviction policy: an index into the registry's list.
    pub maxmemory_policy: AtomicU8,
    /// The number of keys sampled for each eviction.
    pub maxmemory_samples: AtomicU64,
    /// The maximum length of a string or a request argument, in bytes.
    pub proto_max_bulk_len: AtomicU64,
    /// The most bytes of unprocessed requests that a connection may have.
    pub client_query_buffer_limit: AtomicU64,
    /// See [`Settings::clients_memory_max`].
    pub(crate) maxmemory_clients: RwLock<Vec<u8>>,
    /// The unsent output, in bytes, at which a connection is closed at once; 0 for no limit. The
    /// classes are normal, replica and pubsub, in that order.
    pub output_hard_bytes: [AtomicU64; 3],
    /// The unsent output, in bytes, that a connection may exceed only for `output_soft_seconds`; 0
    /// for no limit.
    pub output_soft_bytes: [AtomicU64; 3],
    /// How long the soft limit may be exceeded, in seconds.
    pub output_soft_seconds: [AtomicU64; 3],
    /// The maximum number of client connections.
    pub maxclients: AtomicU64,
    /// The highest `maxclients` that the open file limit allows; 0 if it is not known.
    pub maxclients_ceiling: AtomicU64,
    /// The idle time in seconds after which a connection is closed; 0 for never.
    pub timeout_seconds: AtomicU64,
    /// The idle time in seconds after which TCP keepalive probes start; 0 turns them off.
    pub tcp_keepalive_seconds: AtomicU64,
    /// If no password is set, accept only clients that connect over loopback.
    pub protected_mode: AtomicBool,
    /// The password of the user `default`; empty for none.
    pub requirepass: Secret,
    /// The path of the ACL file, or empty.
    pub aclfile: RwLock<Vec<u8>>,
    /// The most entries in ACL LOG.
    pub acllog_max_len: AtomicU64,
    /// 1 if new users may use all channels, 0 if none.
    pub acl_pubsub_default: AtomicU8,
    /// Whether snapshots are taken automatically.
    pub snapshots: AtomicBool,
    /// Reported but without effect: the timers always run ten times a second.
    pub hz: AtomicU64,
    /// The effort spent on active expiry, from 1 to 10.
    pub active_expire_effort: AtomicU64,
    /// `activedefrag`.
    pub active_defrag: AtomicBool,
    /// Whether active expiry runs. DEBUG SET-ACTIVE-EXPIRE changes it.
    pub active_expire: AtomicBool,
    /// The logarithmic factor of the LFU counters.
    pub lfu_log_factor: AtomicU64,
    /// Idle minutes after which an LFU counter falls by one; 0 for never.
    pub lfu_decay_minutes: AtomicU64,
    /// When the log is synced: an index into [`crate::FSYNC`].
    pub fsync: AtomicU8,
    /// The addresses to listen on, separated by spaces.
    pub bind: RwLock<Vec<u8>>,
    /// The port for Redis clients. 0 means none if there is a TLS port or a Unix socket, and
    /// otherwise any free port.
    pub port: AtomicU64,
    /// The length of the queue of connections that wait to be accepted.
    pub tcp_backlog: AtomicU64,
    /// The port for TLS clients; 0 for none.
    pub tls_port: AtomicU64,
    /// The path of the server's certificate; empty for none.
    pub tls_cert_file: RwLock<Vec<u8>>,
    /// The path of the certificate's private key.
    pub tls_key_file: RwLock<Vec<u8>>,
    /// The path of the CA certificates that verify client certificates.
    pub tls_ca_cert_file: RwLock<Vec<u8>>,
    /// Whether clients must present a certificate: 0 no, 1 yes, 2 optional.
    pub tls_auth_clients: AtomicU8,
    /// The HTTP listener's `host:port`, or `off`.
    pub http: RwLock<Vec<u8>>,
    /// The number of worker threads; 0 for one per core.
    pub threads: AtomicU64,
    /// The directory that holds the log, the snapshots and the node's identity.
    pub data_dir: RwLock<Vec<u8>>,
    /// Replication and cluster settings.
    pub replication: ReplicationSettings,
    /// Read consistency and forwarding settings.
    pub freshness: FreshnessSettings,
    /// The value of `notify-keyspace-events`.
    pub notify_text: RwLock<Vec<u8>>,
    /// The same as bits, see [`crate::event_classes`]; 0: none.
    pub notify: AtomicU64,
    /// The limits up to which OBJECT ENCODING reports a compact encoding.
    pub encodings: EncodingSettings,
    /// SLOWLOG and latency settings.
    pub timing: TimingSettings,
    /// How long a script may run before other clients get BUSY; 0 means never.
    pub busy_reply_threshold_ms: AtomicU64,
    /// The maximum size of each worker's Lua heap in bytes.
    pub lua_memory_limit: AtomicU64,
    /// How long ONCE keeps a reply.
    pub once_ttl_ms: AtomicU64,
    /// Level, destination and format of the server log.
    pub logging: LoggingSettings,
    /// Bootstrap, announced addresses and secret files.
    pub network: NetworkSettings,
    /// The kind of server that clients see.
    pub presentation: PresentationSettings,
    /// Shards and the routing between them.
    pub sharding: ShardingSettings,
    /// The cluster that a proxy forwards to.
    pub proxy: ProxySettings,
    /// The memcached listener and cache mode.
    pub memcache: MemcacheSettings,
    /// The listener for Yjs editors.
    pub websocket: WebSocketSettings,
    /// The SQL endpoint and PostgreSQL's settings.
    pub postgres: PostgresSettings,
    /// Migration from Redis or Valkey.
    pub migration: MigrationSettings,
    /// Log archiving and scheduled base backups.
    pub backup: BackupSettings,
    /// Scrubbing, and the response to damaged files.
    pub scrub: ScrubSettings,
    /// The limits of the process's cgroup.
    pub limits: LimitSettings,
    /// The server process.
    pub process: ProcessSettings,
    /// The number of databases that clients can use.
    pub databases: AtomicU64,
    save_points: RwLock<Vec<SavePoint>>,
    /// The parameters that were set explicitly, even if to their default.
    given: RwLock<SortedSet<&'static str>>,
    /// The values of parameters that have no effect.
    remembered: RwLock<SortedMap<&'static str, Value>>,
    config_file: OnceLock<PathBuf>,
}

/// The limits of compact encodings: the number of elements, then the longest element in bytes.
pub struct EncodingSettings {
    /// The limits for hashes.
    pub hash: [AtomicU64; 2],
    /// The limits for sets.
    pub set: [AtomicU64; 2],
    /// The limits for sorted sets.
    pub sorted_set: [AtomicU64; 2],
    /// The most members of a set that is reported as `intset`.
    pub intset_entries: AtomicU64,
    /// The granularity of approximate stream trimming, in entries.
    pub stream_node_entries: AtomicU64,
    /// How long XADD IDMP remembers a message.
    pub stream_idmp_seconds: AtomicU64,
    /// The largest sparse HyperLogLog, in bytes.
    pub hll_sparse_bytes: AtomicU64,
    /// The limit for lists, a signed number.
    pub list: AtomicU64,
}

impl Default for EncodingSettings {
    fn default() -> EncodingSettings {
        let limits = |len, element| [AtomicU64::new(len), AtomicU64::new(element)];
        EncodingSettings {
            hash: limits(512, 64),
            set: limits(128, 64),
            sorted_set: limits(128, 64),
            intset_entries: AtomicU64::new(512),
            stream_idmp_seconds: AtomicU64::new(100),
            stream_node_entries: AtomicU64::new(100),
            hll_sparse_bytes: AtomicU64::new(3_000),
            list: AtomicU64::new((-2i64).cast_unsigned()),
        }
    }
}

impl Settings {
    /// The sync policy of the write-ahead log.
    #[must_use]
    pub fn fsync(&self) -> Fsync {
        match self.fsync.load(Relaxed) {
            0 => Fsync::Always,
            1 => Fsync::Everysec,
            _ => Fsync::No,
        }
    }

    /// The eviction policy, or `None` for no eviction.
    #[must_use]
    pub fn eviction_policy(&self) -> Option<Policy> {
        use Population::{AllKeys, WithDeadline};
        let (population, ranking) = match self.maxmemory_policy.load(Relaxed) {
            _ if self.withholds_eviction() => return None,
            1 => (AllKeys, Ranking::Lru),
            2 => (AllKeys, Ranking::Lfu),
            3 => (AllKeys, Ranking::Random),
            4 => (WithDeadline, Ranking::Lru),
            5 => (WithDeadline, Ranking::Lfu),
            6 => (WithDeadline, Ranking::Random),
            7 => (WithDeadline, Ranking::Deadline),
            _ => return None,
        };
        Some(Policy { population, ranking })
    }

    /// `maxmemory`, unless there is none or any key may be evicted to stay below it.
    #[must_use]
    pub fn hard_memory_limit(&self) -> Option<u64> {
        let evicts = self.eviction_policy().is_some_and(|it| it.population == Population::AllKeys);
        Some(self.maxmemory.load(Relaxed)).filter(|limit| *limit > 0 && !evicts)
    }

    /// The conditions for automatic snapshots.
    #[must_use]
    pub fn save_points(&self) -> Vec<SavePoint> {
        self.save_points.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the conditions for automatic snapshots.
    pub fn set_save_points(&self, points: Vec<SavePoint>) {
        *self.save_points.write().unwrap_or_else(PoisonError::into_inner) = points;
    }

    /// The configuration file that the server was started with.
    #[must_use]
    pub fn config_file(&self) -> Option<PathBuf> {
        self.config_file.get().cloned()
    }

    /// Sets the path once, at startup. Later calls have no effect.
    pub fn set_config_file(&self, path: PathBuf) {
        let _already_set = self.config_file.set(path);
    }

    /// The acknowledgement policy for writes.
    #[must_use]
    pub fn policy(&self) -> AckPolicy {
        self.replication.policy()
    }

    /// Whether the parameter was set explicitly, even if to its default.
    #[must_use]
    pub fn is_given(&self, name: &str) -> bool {
        self.given.read().unwrap_or_else(PoisonError::into_inner).contains(name)
    }

    pub(crate) fn note_given(&self, name: &'static str) {
        self.given.write().unwrap_or_else(PoisonError::into_inner).insert(name);
    }

    pub(crate) fn remembered(&self, name: &str) -> Option<Value> {
        self.remembered.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    pub(crate) fn remember(&self, name: &'static str, value: Value) {
        self.remembered.write().unwrap_or_else(PoisonError::into_inner).insert(name, value);
    }
}

impl Default for Settings {
    fn default() -> Settings {
        const MIB: u64 = 1 << 20;
        let three = |values: [u64; 3]| values.map(AtomicU64::new);
        Settings {
            maxmemory: AtomicU64::new(0),
            maxmemory_policy: AtomicU8::new(0),
            maxmemory_samples: AtomicU64::new(5),
            proto_max_bulk_len: AtomicU64::new(512 * MIB),
            client_query_buffer_limit: AtomicU64::new(1024 * MIB),
            maxmemory_clients: RwLock::new(b"0".to_vec()),
            output_hard_bytes: three([0, 256 * MIB, 32 * MIB]),
            output_soft_bytes: three([0, 64 * MIB, 8 * MIB]),
            output_soft_seconds: three([0, 60, 60]),
            maxclients: AtomicU64::new(10_000),
            maxclients_ceiling: AtomicU64::new(0),
            timeout_seconds: AtomicU64::new(0),
            tcp_keepalive_seconds: AtomicU64::new(300),
            protected_mode: AtomicBool::new(true),
            requirepass: Secret::default(),
            aclfile: RwLock::default(),
            acllog_max_len: AtomicU64::new(128),
            acl_pubsub_default: AtomicU8::new(0),
            snapshots: AtomicBool::new(true),
            hz: AtomicU64::new(10),
            active_defrag: AtomicBool::new(true),
            active_expire_effort: AtomicU64::new(1),
            active_expire: AtomicBool::new(true),
            lfu_log_factor: AtomicU64::new(10),
            lfu_decay_minutes: AtomicU64::new(1),
            fsync: AtomicU8::new(Fsync::Everysec as u8),
            bind: RwLock::new(b"127.0.0.1".into()),
            port: AtomicU64::new(6379),
            tcp_backlog: AtomicU64::new(511),
            tls_port: AtomicU64::new(0),
            tls_cert_file: RwLock::default(),
            tls_key_file: RwLock::default(),
            tls_ca_cert_file: RwLock::default(),
            tls_auth_clients: AtomicU8::new(1),
            http: RwLock::new(b"127.0.0.1:8379".into()),
            threads: AtomicU64::new(0),
            data_dir: RwLock::new(b"trefoil-data".into()),
            replication: ReplicationSettings::default(),
            freshness: FreshnessSettings::default(),
            notify_text: RwLock::default(),
            notify: AtomicU64::new(0),
            encodings: EncodingSettings::default(),
            timing: TimingSettings::default(),
            busy_reply_threshold_ms: AtomicU64::new(5_000),
            once_ttl_ms: AtomicU64::new(300_000),
            lua_memory_limit: AtomicU64::new(512 << 20),
            logging: LoggingSettings::default(),
            network: NetworkSettings::default(),
            presentation: PresentationSettings::new(),
            sharding: ShardingSettings::default(),
            proxy: ProxySettings::default(),
            memcache: MemcacheSettings::default(),
            websocket: WebSocketSettings::default(),
            postgres: PostgresSettings::default(),
            migration: MigrationSettings::default(),
            backup: BackupSettings::default(),
            scrub: ScrubSettings::default(),
            limits: LimitSettings::default(),
            process: ProcessSettings::default(),
            databases: AtomicU64::new(16),
            save_points: RwLock::default(),
            given: RwLock::default(),
            remembered: RwLock::default(),
            config_file: OnceLock::new(),
        }
    }
}

/// When the log is synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Fsync {
    /// Before a write is acknowledged.
    Always = 0,
    /// Once a second.
    Everysec = 1,
    /// Whenever the operating system writes back.
    No = 2,
}

/// The replication lag that raises an alert. A limit of 0 is turned off.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LagLimits {
    /// The number of records that have not been applied.
    pub records: u64,
    /// The size of those records, in bytes.
    pub bytes: u64,
    /// The age of the visible data, in milliseconds.
    pub millis: u64,
}

impl Fsync {
    /// The value of the `fsync` parameter.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Fsync::Always => "always",
            Fsync::Everysec => "everysec",
            Fsync::No => "no",
        }
    }

    /// Parses a value of the `fsync` parameter.
    #[must_use]
    pub fn parse(word: &[u8]) -> Option<Fsync> {
        [Fsync::Always, Fsync::Everysec, Fsync::No]
            .into_iter()
            .find(|fsync| word.eq_ignore_ascii_case(fsync.name().as_bytes()))
    }
}
