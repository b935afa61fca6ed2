//! Parameters of Redis that decide nothing here, so that its configuration files and tools work.
//!
//! Two kinds. What would only tune something that is done in another way is remembered. What promises
//! something that is not there has one value, and another is refused with the reason.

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

/// `reason` completes "refused, because ...".
const fn only(name: &'static str, value: &'static str, reason: &'static str) -> Parameter {
    parameter(name, Shape::Text, Place::Fixed(reason), value, "Has only this value.")
}

const FILES: &str = "Accepted and remembered; log and snapshots have names of their own.";
const FORMATS: &str = "Accepted and remembered; log and snapshots have formats of their own.";
const REWRITES: &str = "Accepted and remembered; snapshots free the log, see `snapshot`.";
const INDEX: &str = "Accepted and remembered; the index grows in small steps by itself.";
const SCRIPTS: &str = "Accepted and remembered; there are no scripts.";
const PROCESS: &str = "Accepted and remembered; the process is called what it is started as.";
const CRASHES: &str = "Accepted and remembered; a crash is told on standard error.";
const CLUSTERS: &str = "Accepted and remembered; nodes form a cluster with --join.";

const IN_FRONT: &str = "the server runs in the foreground: let systemd or a container start it";
const ON_STDERR: &str = "messages go to standard error";
const PLACES: &str = "threads are placed by the operating system";
const BY_RUSTLS: &str = "protocols and ciphers are those that rustls takes for safe";
const NO_KEY_PASS: &str = "keys of certificates are read without a password";

pub(super) const FOREIGN: &[Parameter] = &[
    remembered("dbfilename", "dump.rdb", FILES),
    remembered("appendfilename", "appendonly.aof", FILES),
    remembered("appenddirname", "appendonlydir", FILES),
    switch("rdbcompression", "yes", FORMATS),
    switch("rdbchecksum", "yes", FORMATS),
    switch("rdb-del-sync-files", "no", FORMATS),
    switch("rdb-save-incremental-fsync", "yes", FORMATS),
    switch("aof-use-rdb-preamble", "yes", FORMATS),
    switch("aof-load-truncated", "yes", FORMATS),
    switch("aof-timestamp-enabled", "no", FORMATS),
    switch("aof-rewrite-incremental-fsync", "yes", REWRITES),
    switch("no-appendfsync-on-rewrite", "no", REWRITES),
    number("auto-aof-rewrite-percentage", "100", REWRITES),
    number("auto-aof-rewrite-min-size", "67108864", REWRITES),
    switch(
        "stop-writes-on-bgsave-error",
        "yes",
        "Accepted and remembered; writes are refused when the log can't be written, and only then.",
    ),
    switch("activerehashing", "yes", INDEX),
    number("lua-time-limit", "5000", SCRIPTS).also(&["busy-reply-threshold"]),
    number("tracking-table-max-keys", "1000000", "Accepted and remembered; no keys are tracked."),
    number(
        "shutdown-timeout",
        "10",
        "Accepted and remembered; a leader that stops waits for its followers as long as it is of use.",
    ),
    number("maxmemory-eviction-tenacity", "10", "Accepted and remembered; evictions are bounded."),
    switch("always-show-logo", "no", PROCESS),
    switch("set-proc-title", "yes", PROCESS),
    remembered("proc-title-template", "{title} {listen-addr} {server-mode}", PROCESS),
    switch("crash-log-enabled", "yes", CRASHES),
    switch("crash-memcheck-enabled", "yes", CRASHES),
    switch("jemalloc-bg-thread", "yes", "Accepted and remembered; the allocator is mimalloc."),
    remembered("cluster-config-file", "nodes.conf", CLUSTERS),
    number("cluster-node-timeout", "15000", CLUSTERS),
    switch("cluster-require-full-coverage", "yes", CLUSTERS),
    switch("cluster-allow-reads-when-down", "no", CLUSTERS),
    only(
        "cluster-enabled",
        "no",
        "nodes form a cluster with --join, and serve its clients as they are",
    ),
    only("activedefrag", "no", "the allocator does not need it"),
    only(
        "maxmemory-clients",
        "0",
        "connections are not evicted; client-output-buffer-limit closes them",
    ),
    only("daemonize", "no", IN_FRONT),
    only("supervised", "no", IN_FRONT),
    only("pidfile", "", IN_FRONT),
    only("syslog-enabled", "no", ON_STDERR),
    only("unixsocket", "", "there are only TCP sockets"),
    only("unixsocketperm", "0", "there are only TCP sockets"),
    only("enable-debug-command", "yes", "DEBUG has only what harms no data"),
    only("enable-module-command", "no", "nothing is loaded into the process"),
    only("enable-protected-configs", "no", "what is protected is set at the start"),
    only("oom-score-adj", "no", "the process leaves that to whoever starts it"),
    only("disable-thp", "yes", "the allocator asks for no huge pages"),
    only("server-cpulist", "", PLACES).also(&["server_cpulist"]),
    only("bio-cpulist", "", PLACES).also(&["bio_cpulist"]),
    only("aof-rewrite-cpulist", "", PLACES).also(&["aof_rewrite_cpulist"]),
    only("bgsave-cpulist", "", PLACES).also(&["bgsave_cpulist"]),
    only("tls-replication", "no", "links between nodes are TLS with the peer-tls- parameters"),
    only("tls-cluster", "no", "links between nodes are TLS with the peer-tls- parameters"),
    only("tls-protocols", "", BY_RUSTLS),
    only("tls-ciphers", "", BY_RUSTLS),
    only("tls-ciphersuites", "", BY_RUSTLS),
    only("tls-prefer-server-ciphers", "no", BY_RUSTLS),
    only("tls-dh-params-file", "", BY_RUSTLS),
    only("tls-key-file-pass", "", NO_KEY_PASS),
    only("tls-ca-cert-dir", "", "tls-ca-cert-file has all authorities"),
];
