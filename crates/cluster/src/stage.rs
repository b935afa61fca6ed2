//! The progress of a shard's failover and what blocks it, for status commands and logs.

use std::fmt;

use serde::{Deserialize, Serialize};
use trefoil_clock::NodeId;

/// The state of a shard's failover on the Raft leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Stage {
    /// The Raft leader is new, and has not applied all committed entries yet.
    Learning,
    /// The shard's leader is healthy.
    Watching,
    /// The leader is unreachable, and failover is manual.
    Manual,
    /// The leader is unreachable, and the failover is delayed because of recent ones.
    Damped {
        /// The end of the delay.
        until_ms: u64,
    },
    /// A planned handover is in progress.
    HandingOver {
        /// The successor.
        to: NodeId,
    },
    /// A revocation has been proposed.
    Revoking,
    /// The revoked leader may still hold its lease.
    LeaseRuns {
        /// The time by which the lease has certainly expired.
        until_ms: u64,
    },
    /// The election is waiting for this reason.
    Electing(ElectionBlocker),
    /// A grant has been proposed.
    Granting {
        /// The elected node.
        to: NodeId,
    },
}

/// Why no node is elected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ElectionBlocker {
    /// The election waits briefly for reports beyond its quorum.
    Settling,
    /// Too few electable nodes have reported.
    Reports {
        /// The reports received.
        have: usize,
        /// The reports needed.
        need: usize,
    },
    /// Enough nodes have reported, but too few are intact: the others lost power or began a full
    /// sync. Once all electable nodes report, the most advanced one is elected. Otherwise an
    /// operator must decide.
    Doubtful {
        /// The reports from intact nodes.
        have: usize,
        /// The reports needed.
        need: usize,
    },
    /// No electable node is reachable.
    NoCandidate,
    /// The requested node is not eligible.
    Asked(NodeId),
    /// The only candidates are in other regions.
    OtherRegion,
    /// No eligible node has a log as advanced as the election quorum's.
    Behind,
    /// The best candidate may lack more than `max-loss` allows.
    MaxLoss {
        /// The number of records that it may lack.
        lacks: u64,
        /// The value of `max-loss`.
        allowed: u64,
    },
    /// Failover is manual.
    Manual,
    /// In a plan: too few voters would be left.
    NoMajority,
    /// The placement policies allow none of the reachable nodes to lead.
    Placement,
    /// Under `cross-zone`, reports are missing from more than one zone.
    Zones,
}

impl fmt::Display for ElectionBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ElectionBlocker::Settling => f.write_str("waiting briefly for more nodes to report"),
            ElectionBlocker::Reports { have, need } => write!(
                f,
                "{have} of the electable nodes have reported their log positions, {need} are \
                 needed"
            ),
            ElectionBlocker::Doubtful { have, need } => write!(
                f,
                "{have} of the electable nodes are known to have intact logs, {need} are \
                 needed; others lost power, were repaired or began a full sync, so all must \
                 report or an operator must force the failover"
            ),
            ElectionBlocker::NoCandidate => f.write_str(
                "no electable node is reachable; start one, or accept the loss of writes with \
                 `trefoil failover --force`",
            ),
            ElectionBlocker::Asked(node) => {
                write!(f, "the requested node {node} is not eligible to lead")
            }
            ElectionBlocker::OtherRegion => f.write_str(
                "only nodes in another region are eligible; an operator can force the \
                     failover",
            ),
            ElectionBlocker::Behind => {
                f.write_str("no node is known to have every acknowledged write")
            }
            ElectionBlocker::MaxLoss { lacks, allowed } => {
                write!(f, "the best node may lack {lacks} records, max-loss allows {allowed}")
            }
            ElectionBlocker::Manual => f.write_str("failover is manual: an operator must start it"),
            ElectionBlocker::Placement => f.write_str(
                "leader-zones and replica-priority allow none of the reachable nodes to lead; \
                 start one that they allow, or override them with `trefoil failover --to NODE`",
            ),
            ElectionBlocker::Zones => f.write_str(
                "electable nodes in more than one zone have not reported their log positions",
            ),
            ElectionBlocker::NoMajority => {
                f.write_str("without the leader, the reachable voters are not a majority")
            }
        }
    }
}
