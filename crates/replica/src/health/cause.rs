//! The causes of a node's problems, with their effect and the operator's next step.
//!
//! The names appear in REPLICATION STATUS, in alerts and as metric labels, so they never change.
//! docs/troubleshooting.md lists them.

use std::borrow::Cow;
use std::fmt;

/// The effect of a problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Clients are not affected.
    Notice,
    /// The node serves, and needs attention.
    Degraded,
    /// Reads work, so the node stays ready.
    WritesRefused,
    /// The node should get no clients.
    Unready,
}

impl Severity {
    /// The name in reports and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Severity::Notice => "notice",
            Severity::Degraded => "degraded",
            Severity::WritesRefused => "writes-refused",
            Severity::Unready => "unready",
        }
    }
}

/// One thing that is wrong with a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// Its kind.
    pub cause: Cause,
    /// The description, for operators. No program reads facts from it.
    pub text: Cow<'static, str>,
    /// The fact in `text` that an alert needs by itself.
    pub detail: Option<Detail>,
}

/// A fact about a problem, which has its own field in the node's report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Detail {
    /// Why a follower's link to its leader is down.
    LinkError(String),
    /// For [`Cause::LogFailed`]: what takes up the disk.
    DiskUsage(String),
    /// For [`Cause::Timers`]: the `failover-timeout` that the measured delays need.
    AdvisedTimeoutMs(u64),
    /// For [`Cause::OutOfMemory`]: CRDT metadata has filled the memory, and no DEL frees it.
    Metadata,
}

impl Problem {
    /// Adds a detail.
    #[must_use]
    pub fn with(self, detail: Detail) -> Problem {
        Problem { detail: Some(detail), ..self }
    }

    /// The operator's next step.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self.detail {
            Some(Detail::Metadata) => Cause::MetadataRetained.advice(),
            _ => self.cause.advice(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

macro_rules! causes {
    ($($(#[$doc:meta])* $cause:ident($name:literal, $severity:ident, $advice:literal),)*) => {
        /// The kind of a problem.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Cause {
            $($(#[$doc])* $cause,)*
        }

        impl Cause {
            /// All causes.
            pub const ALL: &[Cause] = &[$(Cause::$cause),*];

            /// The name in reports and metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Cause::$cause => $name,)* }
            }

            /// The effect on clients.
            #[must_use]
            pub fn severity(self) -> Severity {
                match self { $(Cause::$cause => Severity::$severity,)* }
            }

            /// The operator's next step.
            #[must_use]
            pub fn advice(self) -> &'static str {
                match self { $(Cause::$cause => $advice,)* }
            }
        }
    };
}

causes! {
    /// Data is being loaded.
    Loading("loading", Unready, "wait; its server log shows the progress"),
    /// A leader has restarted after a crash.
    Recovering(
        "recovering",
        Unready,
        "start its followers; if they are lost, its server log says how to resume without them"
    ),
    /// The node neither leads nor knows which node to follow.
    Deposed("deposed", Unready, "make it follow the current leader"),
    /// No cluster has admitted the node yet.
    Unformed("unformed", Unready, "start the other --join nodes, and check the peer addresses"),
    /// The handshake with other nodes fails.
    PeerRefused(
        "peer-refused",
        Unready,
        "give all nodes the same peer-secret, peer TLS settings and a compatible release"
    ),
    /// The node is leaving the cluster, or has left.
    Removed(
        "removed",
        Unready,
        "stop it once it has left; to add it again, start it with an empty directory"
    ),
    /// An operator is preparing the node for maintenance or removal.
    Draining(
        "draining",
        Unready,
        "restart it after the maintenance, or run trefoil cluster drain NODE --cancel"
    ),
    /// An operator has taken the node's region out of service.
    Evacuated("evacuated", Unready, "end the evacuation with trefoil region resume"),
    /// The cluster refuses the node, or the node cannot read the control log.
    Rejected("rejected", Unready, "follow the reason; its server log has the details"),
    /// The node is still copying data for its new member.
    Joining("joining", Unready, "wait; `trefoil cluster members` shows the progress"),
    /// A follower may hold uncommitted records.
    Syncing(
        "syncing",
        Unready,
        "it catches up while it is connected to its leader; its server log shows the progress"
    ),
    /// The address that REPLICAOF names has never delivered its data.
    NeverSynced(
        "never-synced",
        Unready,
        "do not cut over; correct the error and the node retries by itself, or repeat REPLICAOF \
         with the right host and client port"
    ),
    /// A follower cannot reach its leader.
    NoLeader("no-leader", Unready, "check the leader, and the network between the two nodes"),
    /// A leader's lease has expired.
    NoMajority(
        "no-majority",
        Unready,
        "start the missing voters, and check the network between them and the leader"
    ),
    /// Writes get NOREPLICAS.
    TooFewFollowers(
        "too-few-followers",
        Unready,
        "start or reconnect its followers, or lower min-replicas-to-write or acks (trefoil keyspace \
         alter --help)"
    ),
    /// The leader was elected only to pass on its log.
    InterimLeader(
        "interim-leader",
        Unready,
        "start a node that leader-zones and replica-priority allow, or keep this one with trefoil \
         failover --to NODE"
    ),
    /// Commands on some or all keys get NOQUORUM.
    NoQuorum("no-quorum", Unready, "start the missing replicas, or restore the network to them"),
    /// Other nodes are connected, and do not acknowledge writes.
    AcksOverdue(
        "acks-overdue",
        Unready,
        "check the other nodes' disks and the network; REPLICATION LAG shows which ones lag"
    ),
    /// The disk is full or returns errors.
    LogFailed(
        "log-failed",
        Unready,
        "free space on its disk or repair it; writes then resume by themselves"
    ),
    /// A restart would not load the files that the node is writing.
    DirectoryReplaced(
        "directory-replaced",
        Unready,
        "restart it to use the files that are at data-dir now; to keep its present data instead, \
         stop it and put its own files back there"
    ),
    /// A write or a sync of the log does not return.
    DiskStalled(
        "disk-stalled",
        Unready,
        "check its disk; the node recovers by itself when the disk responds"
    ),
    /// A thread makes no progress.
    ThreadStalled(
        "thread-stalled",
        Unready,
        "look for a slow command in SLOWLOG GET once it responds, or restart it"
    ),
    /// A script does not end.
    ScriptBusy(
        "script-busy",
        Unready,
        "stop it with SCRIPT KILL or FUNCTION KILL, or with SHUTDOWN NOSAVE if it has written"
    ),
    /// Other members have records of this node that it has lost.
    LostData(
        "lost-data",
        Unready,
        "replace it with an empty node: trefoil cluster replace --help; with --regions, list that \
         node under a new name instead"
    ),
    /// The log has timestamps in the future.
    StampsAhead("stamps-ahead", Unready, "REPLICATION CLOCK shows the next step"),
    /// `trefoil migrate` has fenced the cluster.
    Migrated(
        "migrated",
        Unready,
        "use the new cluster; if the cutover was interrupted, repeat its command"
    ),
    /// All TCP clients need TLS, and the server's certificate has expired or is not valid yet.
    NoValidCertificate(
        "no-valid-certificate",
        Unready,
        "check its clock, and renew the certificate; the node loads the new files by itself"
    ),
    /// Writes that need memory get OOM.
    OutOfMemory(
        "out-of-memory",
        WritesRefused,
        "delete keys, raise maxmemory, or set a maxmemory-policy that can evict"
    ),
    /// Memory is nearly full or soon will be, and eviction will not make room.
    MemoryLow(
        "memory-low",
        Degraded,
        "raise that limit or delete keys before writes are refused; for a cache, set maxmemory \
         and maxmemory-policy allkeys-lru"
    ),
    /// CRDT metadata that waits for another member is filling the memory.
    MetadataRetained(
        "metadata-retained",
        Degraded,
        "bring that member or link back, remove the member with `trefoil cluster remove`, or raise \
         maxmemory"
    ),
    /// The file system of the data directory is nearly full, or soon will be.
    DiskLow(
        "disk-low",
        Degraded,
        "enlarge its disk or free space there before writes are refused; never delete log files"
    ),
    /// A region or leaderless node lacks writes or may have lost some, and waits for other members.
    CatchingUp(
        "catching-up",
        Degraded,
        "start those members; remove a lost one (trefoil cluster remove --help, or in --regions), \
         which gives up the writes that only it still has"
    ),
    /// A home has been away, and some region has not said whether its keys were moved meanwhile.
    HomesUnconfirmed(
        "homes-unconfirmed",
        Degraded,
        "restore the links to those regions; if a home was moved by force, stop this region's \
         clients until then"
    ),
    /// A member runs from an older copy of its data directory.
    OldCopy(
        "old-copy",
        Degraded,
        "stop the restored node, and keep its directory for any writes that it has taken; then \
         replace it with an empty node"
    ),
    /// CLIENT PAUSE or a handover holds commands.
    Paused("paused", Degraded, "it ends by itself, or with CLIENT UNPAUSE"),
    /// Connections were refused recently.
    ClientsRefused(
        "clients-refused",
        Degraded,
        "raise maxclients and the open file limit, or use fewer connections"
    ),
    /// The node replicates, but cannot pass commands on to other nodes.
    ForwardingFailed(
        "forwarding-failed",
        Degraded,
        "check the other node's peer port and the network, and that both nodes have the same users \
         and passwords"
    ),
    /// Commands wait for a slot migration that does not finish.
    SlotsFrozen(
        "slots-frozen",
        Degraded,
        "check both shards' leaders, or stop with trefoil cluster rebalance --cancel"
    ),
    /// The node cannot vote, because a sync of the control log does not return.
    ControlLogStalled("control-log-stalled", Degraded, "check its disk"),
    /// The output of the server log is blocked or too slow, so its lines wait or are dropped.
    LogBlocked(
        "log-blocked",
        Degraded,
        "check the program that reads its standard error, or the disk of its logfile; logging \
         resumes by itself"
    ),
    /// An automatic snapshot is due, and the last attempt failed.
    SnapshotFailed(
        "snapshot-failed",
        Degraded,
        "check the free space on its disk and its server log; it is retried every 5 s"
    ),
    /// A file is damaged or missing, and the node has not replaced it yet.
    DamagedFile(
        "damaged-file",
        Degraded,
        "keep it running while it rewrites the file from memory, and check its disk"
    ),
    /// Replicas that have applied the same writes hold different data.
    DataMismatch("data-mismatch", Degraded, "run trefoil repair"),
    /// The link to a Redis source is down.
    SourceDown(
        "source-down",
        Degraded,
        "correct the error; the link retries by itself, unless INFO replication shows it as \
         stopped: then repeat REPLICAOF"
    ),
    /// The link to a Redis source is connecting, or runs a full sync.
    SourceSyncing("source-syncing", Degraded, "wait, and do not cut over yet"),
    /// The copy of a Redis source lags by more than `max-lag-ms`, or 10 s if that is not set.
    SourceLagging(
        "source-lagging",
        Degraded,
        "do not cut over yet; check the source, the network and this node's disk"
    ),
    /// The data from a Redis source exceeds `maxmemory`.
    SourceTooLarge("source-too-large", Degraded, "raise maxmemory before the cutover"),
    /// `trefoil migrate` has not opened the cluster yet.
    Importing("importing", Notice, "finish by adding --cutover to the trefoil migrate command"),
    /// The RDB file could not be written.
    RdbFailed("rdb-failed", Degraded, "fix the cause in its server log, and run BGSAVE"),
    /// A certificate in use, or its issuer, has expired.
    CertificateExpired(
        "certificate-expired",
        Degraded,
        "renew it; the node loads the new files by itself"
    ),
    /// New connections would fail because of this node's certificate or peer secret.
    CredentialsRefused(
        "credentials-refused",
        Degraded,
        "correct the certificates, CA files or peer secrets before any node restarts"
    ),
    /// A certificate in use, or its issuer, expires soon.
    CertificateExpiring(
        "certificate-expiring",
        Notice,
        "renew it; the node loads the new files by itself"
    ),
    /// A certificate or secret file has changed, and cannot be used.
    CredentialsNotReloaded(
        "credentials-not-reloaded",
        Notice,
        "correct the file before the node restarts"
    ),
    /// The process has almost reached the cgroup's memory limit.
    MemoryPressure(
        "memory-pressure",
        Degraded,
        "run MEMORY DOCTOR; raise the memory limit, or lower maxmemory"
    ),
    /// `maxmemory` or the data does not suit the cgroup's memory limit.
    MemoryLimit(
        "memory-limit",
        Notice,
        "change maxmemory, or the memory limit of its container or service"
    ),
    /// The cgroup's CPU quota pauses the process enough to endanger its leases.
    CpuThrottled("cpu-throttled", Notice, "raise or remove the CPU limit of its container or service"),
    /// A check of the scrub has completed no pass for much longer than `scrub-interval`.
    ScrubOverdue(
        "scrub-overdue",
        Notice,
        "run `trefoil scrub` to see what it cannot check, or raise scrub-bandwidth"
    ),
    /// A former leader held its lease, and its log did not reach its followers.
    ReplicationBlocked(
        "replication-blocked",
        Notice,
        "check the MTU and the firewalls on the paths from that node, which may drop large packets"
    ),
    /// Round trips or syncs are too slow for `failover-timeout`.
    Timers("timers", Notice, "set it with trefoil keyspace alter default failover-timeout=MS"),
}

impl Cause {
    /// A problem of this kind.
    pub fn because(self, text: impl Into<Cow<'static, str>>) -> Problem {
        Problem { cause: self, text: text.into(), detail: None }
    }

    /// Whether the node should get no clients.
    #[must_use]
    pub fn is_unready(self) -> bool {
        self.severity() == Severity::Unready
    }
}
