//! The single declaration of every parameter. CONFIG, the configuration file, the command line and
//! the documentation are all driven by it.

mod backup;
mod foreign;
mod freshness;
mod logging;
mod memcache;
mod migration;
mod network;
mod postgres;
mod process;
mod proxy;
mod replication;
mod scripting;
mod scrub;
mod sharding;
mod timing;
mod uniform;
mod websocket;

use std::sync::atomic::AtomicU64;

use crate::event_classes;
use crate::place::Place;
use crate::settings::Settings;
use crate::shape::{Shape, YES_NO};
use foreign::FOREIGN;
use freshness::FRESHNESS;
use logging::LOGGING;
use memcache::MEMCACHE;
use network::DISCOVERY;
pub use proxy::PROXY;
use replication::REPLICATION;
use scripting::SCRIPTING;
use timing::TIMING;
pub use uniform::{Uniformity, uniform};

/// The declaration of a configuration parameter.
#[derive(Clone, Copy)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// Alternative names. CONFIG GET returns each one that matches its pattern.
    pub aliases: &'static [&'static str],
    /// Its type and valid range.
    pub shape: Shape,
    /// Where its value is stored.
    pub place: Place,
    /// Its default, as text.
    pub default: &'static str,
    /// When it can be changed.
    pub change: Change,
    /// A one-line description for users.
    pub doc: &'static str,
}

/// When a parameter can be changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    /// At any time.
    AtRuntime,
    /// Only at startup, in the configuration file or on the command line.
    AtStart,
}

impl Parameter {
    /// Its name and its aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }

    /// Whether this is its name or one of its aliases, ignoring case.
    #[must_use]
    pub fn is_called(&self, name: &[u8]) -> bool {
        self.names().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    }
}

/// Finds a parameter by name or alias, ignoring case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Parameter> {
    all().find(|parameter| parameter.is_called(name))
}

/// Whether the value of the parameter with this name is a secret.
#[must_use]
pub fn is_secret(name: &[u8]) -> bool {
    const SECRETS: [&str; 11] = [
        "requirepass",
        "requirepass-alternate",
        "masterauth",
        "source-auth",
        "peer-secret",
        "peer-secret-alternate",
        "primary_conninfo",
        "tls-key-file-pass",
        "backup-to",
        "restore-from",
        "websocket-secret",
    ];
    find(name).is_some_and(|parameter| SECRETS.contains(&parameter.name))
}

/// All parameters, in the order of the documentation.
pub fn all() -> impl Iterator<Item = &'static Parameter> {
    SECTIONS.iter().flat_map(|(_, parameters)| *parameters)
}

/// The parameters by topic, with the headings used in the help text and the reference.
pub const SECTIONS: &[(&str, &[Parameter])] = &[
    ("Network", NETWORK),
    ("Clients", CLIENTS),
    ("Memory", MEMORY),
    ("Expiry", EXPIRY),
    ("Durability", DURABILITY),
    ("Replication", REPLICATION),
    ("Sharding", sharding::SHARDING),
    ("Read consistency and forwarding", FRESHNESS),
    ("Proxy (`trefoil proxy` only)", PROXY),
    ("Encodings", ENCODINGS),
    ("Slow log and latency", TIMING),
    ("Scripting", SCRIPTING),
    ("Self-repair", scrub::SCRUB),
    ("Backups", backup::BACKUP),
    ("Migration from Redis", migration::MIGRATION),
    ("Memcached and cache mode", MEMCACHE),
    ("WebSocket listener", websocket::WEBSOCKET),
    ("SQL endpoint and PostgreSQL settings", postgres::POSTGRES),
    ("Discovery and secrets", DISCOVERY),
    ("Server log", LOGGING),
    ("Process", process::PROCESS),
    ("Other", OTHERS),
    ("Redis compatibility", FOREIGN),
];

const fn parameter(
    name: &'static str,
    shape: Shape,
    place: Place,
    default: &'static str,
    doc: &'static str,
) -> Parameter {
    Parameter { name, aliases: &[], shape, place, default, change: Change::AtRuntime, doc }
}

impl Parameter {
    /// Whether a configuration file may give its value as several words.
    pub(crate) fn takes_several_words(&self) -> bool {
        matches!(self.shape, Shape::Checked(_) | Shape::SavePoints | Shape::OutputLimits)
            || [
                "bind",
                "cluster",
                "cluster-peers",
                "import-skip-keys",
                "join",
                "proc-title-template",
                "restore-point",
            ]
            .contains(&self.name)
    }

    const fn also(self, aliases: &'static [&'static str]) -> Parameter {
        Parameter { aliases, ..self }
    }

    const fn at_start(self) -> Parameter {
        Parameter { change: Change::AtStart, ..self }
    }
}

/// The eviction policies; `maxmemory_policy` is an index into this.
pub const POLICIES: &[&str] = &[
    "noeviction",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];

/// When the log is synced; the index is [`crate::settings::Fsync`].
pub const FSYNC: &[&str] = &["always", "everysec", "no"];

const ANY: i64 = i64::MAX;
const COUNT: Shape = Shape::Integer(0, i32::MAX as i64);

const NETWORK: &[Parameter] = &[
    parameter(
        "bind",
        Shape::Text,
        Place::Text(|s| &s.bind),
        "127.0.0.1",
        "Addresses to listen on, separated by spaces.",
    )
    .at_start(),
    parameter(
        "port",
        Shape::Integer(0, 65_535),
        Place::Number(|s| &s.port),
        "6379",
        "TCP port for Redis clients. 0 picks a free port, or disables plaintext if `tls-port` \
         is set.",
    )
    .at_start(),
    parameter(
        "tcp-backlog",
        Shape::Integer(0, i32::MAX as i64),
        Place::Number(|s| &s.tcp_backlog),
        "511",
        "Length of the queue of connections waiting to be accepted.",
    )
    .at_start(),
    parameter(
        "http",
        Shape::Checked(replication::address_or_off),
        Place::Text(|s| &s.http),
        "127.0.0.1:8379",
        "Listen address (host:port) for metrics, health checks and the web console, or `off`. If \
         the default address is in use, the node starts without HTTP.",
    )
    .at_start(),
    parameter(
        "http-data",
        Shape::Word(&["loopback", "yes", "no"]),
        Place::Word(|s| &s.process.http_data),
        "loopback",
        "Whether the web console shows keys, values, clients, slow commands and settings: only if \
         `http` is a loopback address, on any address, or never.",
    ),
    parameter(
        "tcp-keepalive",
        COUNT,
        Place::Number(|s| &s.tcp_keepalive_seconds),
        "300",
        "TCP keepalive interval in seconds; 0 disables keepalive.",
    ),
    parameter(
        "protected-mode",
        YES_NO,
        Place::Flag(|s| &s.protected_mode),
        "yes",
        "Accept only local clients while no password is set.",
    ),
    parameter(
        "tls-port",
        Shape::Integer(0, 65_535),
        Place::Number(|s| &s.tls_port),
        "0",
        "TCP port for Redis clients over TLS; 0 disables TLS.",
    )
    .at_start(),
    parameter(
        "tls-cert-file",
        Shape::Text,
        Place::Text(|s| &s.tls_cert_file),
        "",
        "PEM file with the server's certificate chain.",
    ),
    parameter(
        "tls-key-file",
        Shape::Text,
        Place::Text(|s| &s.tls_key_file),
        "",
        "PEM file with the private key for `tls-cert-file`.",
    ),
    parameter(
        "tls-ca-cert-file",
        Shape::Text,
        Place::Text(|s| &s.tls_ca_cert_file),
        "",
        "PEM file with the CA certificates used to verify clients.",
    ),
    parameter(
        "tls-auth-clients",
        Shape::Word(&["no", "yes", "optional"]),
        Place::Word(|s| &s.tls_auth_clients),
        "yes",
        "Whether TLS clients must present a certificate.",
    )
    .at_start(),
    parameter(
        "threads",
        Shape::Integer(0, 1_024),
        Place::Number(|s| &s.threads),
        "0",
        "Number of worker threads; 0 means one per core.",
    )
    .also(&["io-threads"])
    .at_start(),
];

const CLIENTS: &[Parameter] = &[
    parameter(
        "requirepass",
        Shape::Text,
        Place::Text(|s| &s.requirepass),
        "",
        "Password of the `default` user; empty means no password.",
    ),
    parameter(
        "requirepass-alternate",
        Shape::Text,
        Place::Text(|s| &s.network.requirepass_alternate),
        "",
        "A second password of the `default` user, while `requirepass` is being replaced.",
    ),
    parameter(
        "aclfile",
        Shape::Text,
        Place::Text(|s| &s.aclfile),
        "",
        "File of ACL users, read at start-up and by ACL LOAD, and written by ACL SAVE.",
    )
    .at_start(),
    parameter(
        "acllog-max-len",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.acllog_max_len),
        "128",
        "Maximum number of entries in ACL LOG.",
    ),
    parameter(
        "acl-pubsub-default",
        Shape::Word(&["resetchannels", "allchannels"]),
        Place::Word(|s| &s.acl_pubsub_default),
        "resetchannels",
        "Channel permissions of new ACL users and selectors.",
    ),
    parameter(
        "maxclients",
        Shape::Integer(1, u32::MAX as i64),
        Place::Number(|s| &s.maxclients),
        "10000",
        "Maximum number of client connections.",
    ),
    parameter(
        "timeout",
        COUNT,
        Place::Number(|s| &s.timeout_seconds),
        "0",
        "Close a connection after this many idle seconds; 0 disables the timeout.",
    ),
    parameter(
        "client-query-buffer-limit",
        Shape::Memory(1 << 20, ANY),
        Place::Number(|s| &s.client_query_buffer_limit),
        "1073741824",
        "Maximum bytes of unprocessed requests per connection. The same limit applies to its queued \
         commands, watched keys, subscriptions and names together.",
    ),
    parameter(
        "maxmemory-clients",
        Shape::Checked(crate::settings::client_memory::check),
        Place::Text(|s| &s.maxmemory_clients),
        "0",
        "Memory of all connections, in bytes or as a percentage of `maxmemory`, above which the \
         largest are closed; 0 means no limit.",
    ),
    parameter(
        "proto-max-bulk-len",
        // A transaction in the log is limited to 4 GiB.
        Shape::Memory(1 << 20, 1 << 30),
        Place::Number(|s| &s.proto_max_bulk_len),
        "536870912",
        "Maximum length of a string value or command argument, in bytes.",
    ),
    parameter(
        "client-output-buffer-limit",
        Shape::OutputLimits,
        Place::OutputLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        "Close a connection whose unsent replies exceed the hard limit, or exceed the soft \
         limit for the given time; 0 disables a limit.",
    ),
    parameter(
        "databases",
        Shape::Integer(1, 16),
        Place::Number(|s| &s.databases),
        "16",
        "Number of databases, at most 16. Use the same value on all nodes.",
    )
    .at_start(),
];

const MEMORY: &[Parameter] = &[
    parameter(
        "maxmemory",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.maxmemory),
        "0",
        "Memory limit in bytes, above which keys are evicted or writes are refused; 0 means no \
         limit. If it is not set, it is derived from the cgroup's memory limit.",
    ),
    parameter(
        "cgroup-limits",
        Shape::Word(&["yes", "no"]),
        Place::Word(|s| &s.limits.cgroup_limits),
        "yes",
        "Derive memory limits from the cgroup, and report limits that are too low.",
    )
    .at_start(),
    parameter(
        "maxmemory-policy",
        Shape::Word(POLICIES),
        Place::Word(|s| &s.maxmemory_policy),
        "noeviction",
        "How keys are chosen for eviction at `maxmemory`.",
    ),
    parameter(
        "maxmemory-samples",
        Shape::Integer(1, 64),
        Place::Number(|s| &s.maxmemory_samples),
        "5",
        "Number of keys sampled for each eviction.",
    ),
    parameter(
        "lfu-log-factor",
        COUNT,
        Place::Number(|s| &s.lfu_log_factor),
        "10",
        "Logarithmic factor of the LFU counter; higher values make it grow more slowly.",
    ),
    parameter(
        "lfu-decay-time",
        COUNT,
        Place::Number(|s| &s.lfu_decay_minutes),
        "1",
        "Idle minutes after which a key's LFU counter is decremented; 0 disables decay.",
    ),
];

const LAZY: &str = "Lazy freeing is not configurable.";

const EXPIRY: &[Parameter] = &[
    parameter(
        "once-ttl",
        Shape::Integer(1, 1 << 40),
        Place::Number(|s| &s.once_ttl_ms),
        "300000",
        "Milliseconds for which ONCE remembers an id and its reply.",
    ),
    parameter(
        "stream-idmp-duration",
        Shape::Integer(1, 86_400),
        Place::Number(|s| &s.encodings.stream_idmp_seconds),
        "100",
        "Seconds for which XADD with IDMP or IDMPAUTO remembers a message.",
    ),
    parameter(
        "active-expire-effort",
        Shape::Integer(1, 10),
        Place::Number(|s| &s.active_expire_effort),
        "1",
        "Least effort spent on finding expired keys. It rises with the backlog.",
    ),
    parameter(
        "activedefrag",
        YES_NO,
        Place::Flag(|s| &s.active_defrag),
        "yes",
        "Defragment memory in the background.",
    ),
    parameter(
        "hz",
        Shape::Integer(1, 500),
        Place::Number(|s| &s.hz),
        "10",
        "Reported by INFO but has no effect: timers always run ten times a second.",
    ),
    parameter(
        "dynamic-hz",
        YES_NO,
        Place::Remembered,
        "yes",
        "Timers always run ten times a second.",
    ),
    parameter("lazyfree-lazy-eviction", YES_NO, Place::Remembered, "no", LAZY),
    parameter("lazyfree-lazy-expire", YES_NO, Place::Remembered, "no", LAZY),
    parameter("lazyfree-lazy-server-del", YES_NO, Place::Remembered, "no", LAZY),
    parameter("lazyfree-lazy-user-del", YES_NO, Place::Remembered, "no", LAZY),
    parameter("lazyfree-lazy-user-flush", YES_NO, Place::Remembered, "no", LAZY),
];

const DURABILITY: &[Parameter] = &[
    parameter(
        "data-dir",
        Shape::Text,
        Place::Text(|s| &s.data_dir),
        "trefoil-data",
        "Directory for the write-ahead log, snapshots and the node's identity.",
    )
    .also(&["dir"])
    .at_start(),
    parameter(
        "fsync",
        Shape::Word(FSYNC),
        Place::Word(|s| &s.fsync),
        "everysec",
        "When the write-ahead log is synced to disk: before each write is acknowledged \
         (`always`), within a second (`everysec`), or when the operating system decides (`no`). \
         Under every policy, an acknowledged write survives a crash of the process.",
    )
    .also(&["appendfsync"]),
    parameter(
        "appendonly",
        YES_NO,
        Place::Fixed(
            "use `fsync no` to make the write-ahead log cheaper, or `persistence no` to run without it",
        ),
        "yes",
        "Always yes. Only `persistence no` turns the log off.",
    ),
    parameter(
        "snapshot",
        Shape::Switch("off", "on"),
        Place::Flag(|s| &s.snapshots),
        "on",
        "Take snapshots automatically, so that old log segments can be deleted.",
    ),
    parameter(
        "save",
        Shape::SavePoints,
        Place::SavePoints,
        "",
        "Take a snapshot when both the seconds and the number of changes of any pair are \
         reached, in addition to snapshots triggered by log growth.",
    ),
];

const ENCODING: &str = "Trefoil uses its own in-memory encodings.";

const NAMED: &str =
    "Threshold for the encoding that OBJECT ENCODING reports; the memory layout is unaffected.";

const fn compact(
    name: &'static str,
    place: fn(&Settings) -> &AtomicU64,
    default: &'static str,
) -> Parameter {
    parameter(name, Shape::Memory(0, ANY), Place::Number(place), default, NAMED)
}

const fn encoding(name: &'static str, default: &'static str) -> Parameter {
    parameter(name, Shape::Memory(0, ANY), Place::Remembered, default, ENCODING)
}

const ENCODINGS: &[Parameter] = &[
    compact("hash-max-listpack-entries", |s| &s.encodings.hash[0], "512")
        .also(&["hash-max-ziplist-entries"]),
    compact("hash-max-listpack-value", |s| &s.encodings.hash[1], "64")
        .also(&["hash-max-ziplist-value"]),
    parameter(
        "list-max-listpack-size",
        Shape::Integer(i32::MIN as i64, i32::MAX as i64),
        Place::Number(|s| &s.encodings.list),
        "-2",
        NAMED,
    )
    .also(&["list-max-ziplist-size"]),
    encoding("list-compress-depth", "0"),
    compact("set-max-intset-entries", |s| &s.encodings.intset_entries, "512"),
    compact("set-max-listpack-entries", |s| &s.encodings.set[0], "128"),
    compact("set-max-listpack-value", |s| &s.encodings.set[1], "64"),
    compact("zset-max-listpack-entries", |s| &s.encodings.sorted_set[0], "128")
        .also(&["zset-max-ziplist-entries"]),
    compact("zset-max-listpack-value", |s| &s.encodings.sorted_set[1], "64")
        .also(&["zset-max-ziplist-value"]),
    parameter(
        "hll-sparse-max-bytes",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.encodings.hll_sparse_bytes),
        "3000",
        "Size at which a HyperLogLog becomes dense. Applies in single-leader mode only.",
    ),
    encoding("stream-node-max-bytes", "4096"),
    parameter(
        "stream-node-max-entries",
        Shape::Memory(0, ANY),
        Place::Number(|s| &s.encodings.stream_node_entries),
        "100",
        "XADD and XTRIM with `~` remove entries in multiples of this number, at most 10000.",
    ),
];

const OTHERS: &[Parameter] = &[parameter(
    "notify-keyspace-events",
    Shape::Checked(event_classes::spell),
    Place::Text(|s| &s.notify_text),
    "",
    "Keyspace notifications to publish, using Redis's flags; `KEA` enables all.",
)];
