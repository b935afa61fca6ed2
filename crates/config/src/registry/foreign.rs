//! Redis parameters that have no effect, accepted so that existing files and tools work.
//!
//! Tuning parameters are only stored. A parameter for an unsupported feature accepts one value and
//! rejects others with a reason.

use super::{ANY, Parameter, Place, Shape, YES_NO, parameter};

const fn remembered(name: &'static str, default: &'static str, doc: &'static str) -> Parameter {
    parameter(name, Shape::Text, Place::Remembered, default, doc)
}

const fn switch(name: &'static str, default: &'static str, doc: &'static str) -> Parameter {
    parameter(name, YES_NO, Place::Remembered, default, doc)
}

const fn number(name: &'static str, default: &'static str, doc: &'static str) -> Parameter {
    parameter(name, Shape::Memory(0, ANY), Place::Remembered, default, doc)
}

/// Declares a parameter that accepts only `value`. `reason` explains why other values are refused.
const fn only(name: &'static str, value: &'static str, reason: &'static str) -> Parameter {
    parameter(name, Shape::Text, Place::Fixed(reason), value, "Only the default value is accepted.")
}

const FORMATS: &str = "The log and snapshots use Trefoil's own formats.";
const REWRITES: &str = "Snapshots replace AOF rewrites; see `snapshot`.";
const INDEX: &str = "The index always grows incrementally.";
const PROCESS: &str = "Trefoil prints no logo and keeps its process title.";
const CRASHES: &str = "Panics are always logged.";
const CLUSTERS: &str = "Clusters are formed with `join`.";

const ON_STDERR: &str = "the server logs to standard error or to `logfile`";
const PLACES: &str = "CPU affinity is left to the operating system";
const BY_RUSTLS: &str = "TLS versions and ciphers are the rustls defaults";
const NO_KEY_PASS: &str = "encrypted private keys are not supported";

pub(super) const FOREIGN: &[Parameter] = &[
    switch("rdbcompression", "yes", FORMATS),
    switch("rdbchecksum", "yes", FORMATS),
    switch("rdb-del-sync-files", "no", FORMATS),
    switch("rdb-save-incremental-fsync", "yes", FORMATS),
    switch("aof-use-rdb-preamble", "yes", FORMATS),
    switch("aof-timestamp-enabled", "no", FORMATS),
    switch("aof-rewrite-incremental-fsync", "yes", REWRITES),
    switch("no-appendfsync-on-rewrite", "no", REWRITES),
    number("auto-aof-rewrite-percentage", "100", REWRITES),
    number("auto-aof-rewrite-min-size", "67108864", REWRITES),
    switch(
        "stop-writes-on-bgsave-error",
        "yes",
        "A failed snapshot does not stop writes; a failed log write does.",
    ),
    switch("activerehashing", "yes", INDEX),
    number(
        "shutdown-timeout",
        "10",
        "A stopping leader waits a fixed few seconds at most for its followers.",
    ),
    number("maxmemory-eviction-tenacity", "10", "Eviction adapts to its backlog."),
    switch("always-show-logo", "no", PROCESS),
    switch("set-proc-title", "yes", PROCESS),
    remembered("proc-title-template", "{title} {listen-addr} {server-mode}", PROCESS),
    switch("crash-log-enabled", "yes", CRASHES),
    switch("crash-memcheck-enabled", "yes", CRASHES),
    switch("jemalloc-bg-thread", "yes", "A thread always returns free memory."),
    remembered("cluster-config-file", "nodes.conf", CLUSTERS),
    number("cluster-node-timeout", "15000", "Use `KEYSPACE ALTER default failover-timeout`."),
    switch("cluster-require-full-coverage", "yes", CLUSTERS),
    switch("cluster-allow-reads-when-down", "no", CLUSTERS),
    only("cluster-enabled", "no", "clusters are formed with --join and sharded with --shards"),
    only("syslog-enabled", "no", ON_STDERR),
    only("enable-module-command", "no", "modules are not supported"),
    only("enable-protected-configs", "no", "protected parameters can only be set at startup"),
    only("oom-score-adj", "no", "set the OOM score in the service manager"),
    only("disable-thp", "yes", "the allocator never requests huge pages"),
    only("server-cpulist", "", PLACES).also(&["server_cpulist"]),
    only("bio-cpulist", "", PLACES).also(&["bio_cpulist"]),
    only("aof-rewrite-cpulist", "", PLACES).also(&["aof_rewrite_cpulist"]),
    only("bgsave-cpulist", "", PLACES).also(&["bgsave_cpulist"]),
    only("tls-cluster", "no", "use the peer-tls-* parameters for TLS between nodes"),
    only("tls-protocols", "", BY_RUSTLS),
    only("tls-ciphers", "", BY_RUSTLS),
    only("tls-ciphersuites", "", BY_RUSTLS),
    only("tls-prefer-server-ciphers", "no", BY_RUSTLS),
    only("tls-dh-params-file", "", BY_RUSTLS),
    only("tls-key-file-pass", "", NO_KEY_PASS),
    only("tls-ca-cert-dir", "", "put all CA certificates in tls-ca-cert-file"),
];
