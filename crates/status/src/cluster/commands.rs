//! The read-only command that shows the details of an alert.

use trefoil_replica::health::Cause;

use super::access::Access;
use super::alerts::Kind;

/// A command without its connection options.
#[derive(Clone, Copy)]
pub(super) enum Command<'a> {
    Trefoil(&'a str),
    Redis(&'a str),
}

pub(super) const LAG: Command<'_> = Command::Redis("REPLICATION LAG");
pub(super) const LINK: Command<'_> = Command::Redis("INFO replication");
pub(super) const MEMBERS: Command<'_> = Command::Trefoil("cluster members");

impl Command<'_> {
    /// The line for a shell.
    pub(super) fn line(self, access: &Access, address: &str) -> String {
        match self {
            Command::Trefoil(words) => access.trefoil(words, address),
            Command::Redis(words) => access.redis_cli(words, address),
        }
    }

    pub(super) fn of_kind(kind: Kind) -> Command<'static> {
        use Command::{Redis, Trefoil};
        match kind {
            Kind::Failover => Trefoil("failover --plan"),
            Kind::NoLeader | Kind::ControlPlane | Kind::Membership | Kind::ShardNodes => MEMBERS,
            Kind::Versions => Redis("INFO server"),
            Kind::Rebalance | Kind::Migration => Trefoil("cluster rebalance --dry-run"),
            Kind::Parameters => Trefoil("config get"),
            Kind::Evacuated
            | Kind::HomeStuck
            | Kind::HomeUnreachable
            | Kind::HomeRemoved
            | Kind::HomeOverlap => Trefoil("home list"),
            Kind::Diverged => Trefoil("diverged list"),
            Kind::WritesRefused | Kind::DegradedAcks => Redis("REPLICATION PROMISE"),
            Kind::Lag | Kind::LinkDown | Kind::NodeDown => LAG,
            Kind::NodeState | Kind::LateEntry => LINK,
            Kind::ChangesSlotAtRisk | Kind::ChangesSlotLost | Kind::ChangesSlotStalled => {
                Redis("CHANGES SLOT LIST")
            }
            Kind::Clock => Redis("REPLICATION CLOCK"),
            Kind::OpenNode => Redis("ACL GETUSER default"),
            Kind::Scrub => Redis("REPLICATION SCRUB STATUS"),
            Kind::DuplicatePop | Kind::DuplicateLock | Kind::HomeOverlapEnded => {
                Redis("CONFLICT LOG")
            }
            Kind::Hints => Redis("HINTS"),
            Kind::Backup => Redis("INFO persistence"),
        }
    }

    pub(super) fn of_cause(cause: Cause) -> Command<'static> {
        use Cause as C;
        use Command::{Redis, Trefoil};
        match cause {
            C::OutOfMemory | C::MemoryLow | C::SourceTooLarge => Trefoil("top"),
            C::MetadataRetained | C::MemoryLimit => Redis("INFO memory"),
            C::MemoryPressure => Redis("MEMORY DOCTOR"),
            C::Loading => Redis("INFO persistence replication"),
            C::LogFailed
            | C::DiskStalled
            | C::ControlLogStalled
            | C::SnapshotFailed
            | C::RdbFailed => Redis("INFO persistence"),
            C::DirectoryReplaced | C::DiskLow | C::Removed => Redis("CONFIG GET data-dir"),
            C::TooFewFollowers
            | C::NoQuorum
            | C::AcksOverdue
            | C::CatchingUp
            | C::LostData
            | C::HomesUnconfirmed => LAG,
            C::Recovering
            | C::Deposed
            | C::Syncing
            | C::NoLeader
            | C::NeverSynced
            | C::SourceDown
            | C::SourceSyncing
            | C::SourceLagging => LINK,
            C::Unformed | C::PeerRefused | C::Rejected => {
                Redis("CONFIG GET join peer cluster-name")
            }
            C::Joining | C::NoMajority | C::OldCopy | C::ForwardingFailed => MEMBERS,
            C::InterimLeader | C::ReplicationBlocked => Command::of_kind(Kind::Failover),
            C::ThreadStalled | C::Draining | C::Evacuated => Redis("CLIENT LIST"),
            C::ScriptBusy => Redis("FUNCTION STATS"),
            C::Paused | C::ClientsRefused => Redis("INFO clients"),
            C::LogBlocked => Redis("INFO stats"),
            C::CpuThrottled => Redis("INFO cpu"),
            C::StampsAhead => Command::of_kind(Kind::Clock),
            C::Migrated | C::Importing => Redis("MIGRATION STATUS"),
            C::NoValidCertificate | C::CertificateExpired | C::CertificateExpiring => {
                Redis("INFO tls")
            }
            C::CredentialsRefused | C::CredentialsNotReloaded => Redis("CONFIG GET '*-file'"),
            C::SlotsFrozen => Command::of_kind(Kind::Migration),
            C::DamagedFile | C::DataMismatch | C::ScrubOverdue => Command::of_kind(Kind::Scrub),
            C::Timers => Trefoil("keyspace show default"),
        }
    }
}
