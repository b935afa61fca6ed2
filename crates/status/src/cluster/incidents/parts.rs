//! The part that an alert can play in an incident.

use trefoil_replica::health::Cause;

use crate::cluster::alerts::{Alert, Health, Kind};

/// Causes come before their consequences.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::cluster) enum Part {
    /// A node's own problem, which keeps it from replicating or leading.
    Fault,
    /// Nodes do not answer.
    Unreachable,
    /// Nodes answer, but the others have lost contact with them.
    CutOff,
    /// A link is down, and either end may be the reason.
    Unlinked,
    /// A node is copying data, or the leader is changing.
    Transition,
    /// A possible consequence of any of the above.
    Symptom,
    /// It neither disturbs replication nor follows from that.
    Separate,
}

/// The problems of one resource on one node have one cause.
#[derive(PartialEq, Eq)]
pub(super) enum Resource {
    Memory,
    Disk,
    Credentials,
    Membership,
    Source,
}

impl Part {
    pub(super) const ALL: [Part; 7] = [
        Part::Fault,
        Part::Unreachable,
        Part::CutOff,
        Part::Unlinked,
        Part::Transition,
        Part::Symptom,
        Part::Separate,
    ];

    pub(super) fn is_lost_contact(self) -> bool {
        matches!(self, Part::Unreachable | Part::CutOff | Part::Unlinked)
    }

    pub(in crate::cluster) fn of_kind(kind: Kind, health: Health) -> Part {
        match kind {
            _ if health == Health::Healthy => Part::Separate,
            Kind::NodeDown => Part::Unreachable,
            Kind::LinkDown => Part::Unlinked,
            Kind::NoLeader
            | Kind::WritesRefused
            | Kind::DegradedAcks
            | Kind::Failover
            | Kind::ControlPlane
            | Kind::NodeState
            | Kind::Lag
            | Kind::Hints
            | Kind::HomeOverlap
            | Kind::HomeStuck
            | Kind::HomeUnreachable => Part::Symptom,
            _ => Part::Separate,
        }
    }

    pub(in crate::cluster) fn of_cause(cause: Cause) -> Part {
        use Cause as C;
        match cause {
            C::Unformed
            | C::PeerRefused
            | C::Rejected
            | C::Removed
            | C::NeverSynced
            | C::LogFailed
            | C::DirectoryReplaced
            | C::DiskStalled
            | C::ControlLogStalled
            | C::ThreadStalled
            | C::ScriptBusy
            | C::LostData
            | C::OldCopy => Part::Fault,
            C::Loading | C::Joining => Part::Transition,
            C::Recovering
            | C::Deposed
            | C::Syncing
            | C::NoLeader
            | C::NoMajority
            | C::TooFewFollowers
            | C::InterimLeader
            | C::NoQuorum
            | C::AcksOverdue
            | C::CatchingUp
            | C::HomesUnconfirmed
            | C::ForwardingFailed
            | C::SlotsFrozen => Part::Symptom,
            _ => Part::Separate,
        }
    }
}

impl Alert {
    pub(super) fn resource(&self) -> Option<Resource> {
        use Cause as C;
        Some(match self.known_cause()? {
            C::OutOfMemory
            | C::MemoryLow
            | C::MetadataRetained
            | C::MemoryPressure
            | C::MemoryLimit
            | C::SourceTooLarge => Resource::Memory,
            C::LogFailed
            | C::DiskLow
            | C::DiskStalled
            | C::ControlLogStalled
            | C::SnapshotFailed
            | C::RdbFailed => Resource::Disk,
            C::NoValidCertificate | C::CertificateExpired | C::CertificateExpiring => {
                Resource::Credentials
            }
            C::Unformed | C::PeerRefused | C::Rejected | C::OldCopy | C::LostData => {
                Resource::Membership
            }
            C::Loading | C::NeverSynced | C::SourceDown | C::SourceSyncing => Resource::Source,
            _ => return None,
        })
    }
}
