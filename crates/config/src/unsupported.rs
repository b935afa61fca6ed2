//! Redis and Valkey directives that Trefoil does not implement: which of them may be ignored.
//!
//! A directive that restricts access or changes what clients see is never ignored.

/// Tuning directives, and what applies instead. Names are glob patterns.
const TUNING: &[(&str, &str)] = &[
    (
        "appendonly",
        "`fsync` sets how often the write-ahead log is synced, and `persistence no` turns it off.",
    ),
    ("active-defrag-*", "Defragmentation paces itself."),
    ("disable-thp", "Transparent huge pages are always off."),
    (
        "oom-score-adj* server?cpulist bio?cpulist aof?rewrite?cpulist bgsave?cpulist",
        "Set CPU affinity and the OOM score in the service manager.",
    ),
    (
        "syslog-* log-timestamp-format ignore-warnings hide-user-data-from-log",
        "The server logs to standard error or to `logfile`.",
    ),
    (
        "slowlog-entry-max-* key-memory-histograms",
        "`slowlog-log-slower-than` and `slowlog-max-len` configure the slow log.",
    ),
    (
        "io-threads-do-reads events-per-io-thread lookahead prefetch-batch-max-size mptcp \
         max-new-connections-per-cycle max-new-tls-connections-per-cycle",
        "Every worker thread does its own I/O over TCP; see `threads`.",
    ),
    (
        "dual-channel-replication-enabled repl-mptcp replica-full-sync-buffer-limit \
         replica-ignore-disk-write-errors propagation-error-behavior",
        "Followers read the leader's write-ahead log.",
    ),
    (
        "aof-disable-auto-gc aof-load-corrupt-tail-max-size rdb-version-check sanitize-dump-payload",
        "Imported files and RESTORE payloads are always validated.",
    ),
    (
        "cluster-allow-* cluster-announce-* cluster-blacklist-ttl cluster-compatibility-* \
         cluster-config-* cluster-databases cluster-link-* cluster-manual-* cluster-migration-* \
         cluster-port cluster-preferred-* cluster-replica-* cluster-slave-* cluster-slot-* \
         slot-migration-*",
        "Clusters are formed with `join`.",
    ),
    (
        "list-max-ziplist-entries list-max-ziplist-value hash-max-zipmap-* glueoutputbuf",
        "These are obsolete in Redis too.",
    ),
    ("shutdown-on-sigint shutdown-on-sigterm", "A stopping node always syncs its log."),
    (
        "tls-session-* tls-auto-reload-interval",
        "rustls caches sessions, and changed certificates are always reloaded.",
    ),
    (
        "array-* stream-idmp-maxsize vset-* rdma-bind rdma-completion-vector rdma-rx-size hash-seed \
         extended-redis-compatibility lua-replicate-commands",
        "Trefoil does not have the feature.",
    ),
];

/// Directives that are accepted only with the value that matches Trefoil's behavior.
const SINGLE_VALUED: &[(&str, &str, &str)] = &[
    ("locale-collate", "", "strings are always compared by bytes"),
    ("bind-source-addr", "", "the operating system chooses source addresses"),
    ("socket-mark-id", "0", "sockets are not marked"),
    ("unixsocketgroup", "", "put the socket in a directory that has the group and the setgid bit"),
    ("tls-auth-clients-user", "off", "clients log in with AUTH, not by certificate name"),
    ("tls-client-cert-file", "", "use tls-cert-file or peer-tls-cert-file"),
    ("tls-client-key-file", "", "use tls-key-file or peer-tls-key-file"),
    ("tls-client-key-file-pass", "", "encrypted private keys are not supported"),
    ("tls-protocols", "TLSv1.2 TLSv1.3", "TLS 1.2 and 1.3 are always both enabled"),
    ("log-format", "legacy", "use `text` or `json`"),
    ("rdma-port", "0", "RDMA is not supported"),
    ("import-mode", "no", "use `trefoil import` or REPLICAOF"),
    ("loadmodule", "", "modules are not supported"),
];

/// Returns what applies instead, if this is a tuning directive.
pub(crate) fn tuning(name: &str) -> Option<&'static str> {
    let matches = |pattern: &str| trefoil_commands::glob_match(pattern.as_bytes(), name.as_bytes());
    TUNING.iter().find(|(names, _)| names.split(' ').any(matches)).map(|(_, instead)| *instead)
}

/// Returns the only accepted value of a directive, and the reason for refusing others.
pub(crate) fn single_valued(name: &str) -> Option<(&'static str, &'static str)> {
    SINGLE_VALUED.iter().find(|row| row.0 == name).map(|&(_, value, reason)| (value, reason))
}
