//! The replication policy that an operator has set for a keyspace.
//!
//! Elections use [`Shard::acks`](super::Shard::acks) instead, which follows the policy once the
//! committed log satisfies the new rule (rule 10).

use serde::{Deserialize, Serialize};
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks, OnLost};

/// Whether the control plane or an operator starts a failover.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Failover {
    /// The control plane.
    Automatic,
    /// An operator, with FAILOVER.
    Manual,
}

impl Failover {
    /// The option's values, in the order of the variants.
    pub const NAMES: [&str; 2] = ["automatic", "manual"];

    /// The option's value.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Failover::Automatic => "automatic",
            Failover::Manual => "manual",
        }
    }

    /// Parses the option's value, ignoring case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Failover> {
        [Failover::Automatic, Failover::Manual]
            .into_iter()
            .find(|value| value.name().eq_ignore_ascii_case(text))
    }
}

/// Whether an operator has set a policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PolicyOrigin {
    /// No: the policy adapts to the size of the cluster.
    Default,
    /// Yes: the policy changes only by command.
    Chosen,
}

/// How a keyspace is replicated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyspacePolicy {
    /// Whether an operator has set this policy.
    pub origin: PolicyOrigin,
    /// When a write is acknowledged.
    pub acks: AckPolicy,
    /// Whether failover is automatic.
    pub failover: Failover,
    /// The most records that an automatic failover may lose when writes do not wait for followers;
    /// `None` for no limit. Lost records go to a diverged archive.
    pub max_loss: Option<u64>,
}

impl KeyspacePolicy {
    /// The default policy of a new cluster.
    #[must_use]
    pub fn alone() -> KeyspacePolicy {
        KeyspacePolicy {
            origin: PolicyOrigin::Default,
            acks: AckPolicy {
                acks: Acks::Async,
                level: AckLevel::Received,
                on_lost: OnLost::Block,
                degrade_after_ms: 2_000,
            },
            failover: Failover::Automatic,
            max_loss: None,
        }
    }

    /// Adapts a default policy to the number of data nodes. From three on, a write needs one
    /// follower's acknowledgement. The policy is weakened again only by `on_last_node`.
    pub(super) fn on_members(&mut self, data: usize) {
        if self.origin == PolicyOrigin::Default && data >= 3 && self.acks.acks == Acks::Async {
            self.acks.acks = Acks::SemiSync(1);
        }
    }

    /// Adapts a default policy to a single data node, which could otherwise accept no writes.
    pub(super) fn on_last_node(&mut self) {
        if self.origin == PolicyOrigin::Default {
            self.acks.acks = Acks::Async;
        }
    }
}
