//! The reply to FAILOVER PLAN: what would happen if the leader failed now, and why.

use std::fmt;

use serde::{Deserialize, Serialize};
use trefoil_clock::{Epoch, NodeId, Position};

use crate::stage::{ElectionBlocker, Stage};

/// A dry run of an election in one shard.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The current epoch.
    pub epoch: Epoch,
    /// Its leader.
    pub leader: NodeId,
    /// The state of the shard's failover.
    pub stage: Stage,
    /// The last known end of the leader's log.
    pub leader_end: Position,
    /// The size of the election quorum.
    pub reports_needed: usize,
    /// One row for each data node of the shard.
    pub rows: Vec<PlanRow>,
    /// The predicted result.
    pub outcome: Outcome,
}

/// One data node in a [`Plan`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlanRow {
    /// The node.
    pub node: NodeId,
    /// The last reported end of its log; `None` if it has not reported.
    pub end: Option<Position>,
    /// The number of records by which that trails the leader's last known end.
    pub lacks: Option<u64>,
    /// The age of its last report.
    pub silent_ms: Option<u64>,
    /// Whether it can be elected.
    pub fitness: Fitness,
}

/// Whether a member can be elected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Fitness {
    /// It can.
    Fit,
    /// It is the current leader.
    Leads,
    /// It is outside the electable set, so it may lack acknowledged writes.
    NotElectable,
    /// It is in another region, so only an operator can choose it.
    OtherRegion,
    /// Its data is incomplete: it is loading a snapshot, or has lost a part.
    NotWhole,
    /// It lost power with unsynced records and has not caught up since. It is elected only if other
    /// reports prove that it lacks nothing.
    Doubtful,
    /// Its disk or event loop is unhealthy, so it is a last resort.
    Sick,
    /// It has not reported recently.
    Silent,
    /// `replica-priority` or `leader-zones` rules it out, so only an operator can choose it.
    Barred,
}

/// The predicted result of an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// This node would lead, with every acknowledged write.
    Leads(NodeId),
    /// This node would lead after a timeout, and may lack acknowledged writes.
    LeadsLacking(NodeId),
    /// No node could be elected.
    Nobody(ElectionBlocker),
}

impl fmt::Display for Fitness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fitness::Fit => "may be elected",
            Fitness::Leads => "leads",
            Fitness::NotElectable => "not electable: it has not caught up yet",
            Fitness::OtherRegion => "manual failover only: it is in another region",
            Fitness::NotWhole => "not now: its data is incomplete",
            Fitness::Doubtful => {
                "needs confirmation from other nodes: it lost power, was repaired or began a full \
                 sync, and has not caught up since"
            }
            Fitness::Sick => "last resort: its disk is failing or its event loop is stalled",
            Fitness::Barred => {
                "manual failover only: its replica-priority is 0, or it is outside leader-zones or \
                 drained"
            }
            Fitness::Silent => "not now: it is unreachable",
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Leads(node) => {
                write!(f, "node {node} would lead, with all acknowledged writes")
            }
            Outcome::LeadsLacking(node) => {
                write!(f, "node {node} would lead, but may lack the latest acknowledged writes")
            }
            Outcome::Nobody(blocker) => write!(f, "no node can be elected: {blocker}"),
        }
    }
}

impl fmt::Display for PlanRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}: ", self.node)?;
        if let Some(end) = self.end {
            write!(f, "ends at {}:{}, ", end.epoch, end.lsn)?;
        }
        if let Some(lacks) = self.lacks {
            write!(f, "lacks {lacks} records, ")?;
        }
        if let Some(silent_ms) = self.silent_ms {
            write!(f, "last seen {silent_ms} ms ago, ")?;
        }
        self.fitness.fmt(f)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "epoch {}, led by node {}: {}", self.epoch, self.leader, self.outcome)?;
        let end = self.leader_end;
        writeln!(f, "its last known log position is {}:{}", end.epoch, end.lsn)?;
        writeln!(f, "{} electable nodes must report their log positions", self.reports_needed)?;
        self.rows.iter().try_for_each(|row| writeln!(f, "{row}"))
    }
}
