//! The replication policy that an operator has set for a keyspace.
//!
//! Elections use [`Shard::acks`](super::Shard::acks) instead, which follows the policy once the
//! committed log satisfies the new rule (rule 10).

use serde::{Deserialize, Serialize};
use trefoil_clock::{ShardId, SortedSet};
use trefoil_replication::single_leader::{AckLevel, AckPolicy, Acks, OnLost};

use super::{ControlState, Drain, Location};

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

/// Whether an operator has set `acks`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PolicyOrigin {
    /// No: the policy adapts to each shard's data nodes.
    Default,
    /// Yes: the policy changes only by command.
    Chosen,
    /// Only in a proposal: it changes other options, and the origin stays as it is.
    Unchanged,
}

/// How a keyspace is replicated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyspacePolicy {
    /// Whether an operator has set `acks`.
    pub origin: PolicyOrigin,
    /// When a write is acknowledged. [`ControlState::adapt`] gives the value that applies.
    pub acks: AckPolicy,
    /// 0 if an operator has set `on-lost-acks`. A control log of release 0.5.0 or earlier has
    /// `degrade-after` here.
    pub on_lost_mark: u64,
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
            },
            on_lost_mark: 2_000,
            failover: Failover::Automatic,
            max_loss: None,
        }
    }

    /// Makes a pair keep the stored `on-lost-acks`, even if `acks` is the default.
    pub fn choose_on_lost(&mut self) {
        self.on_lost_mark = 0;
    }

    /// The policy as a change proposes it. Unless the change sets `acks`, the origin stays.
    #[must_use]
    pub fn proposed(self) -> KeyspacePolicy {
        match self.origin {
            PolicyOrigin::Chosen => self,
            _ => KeyspacePolicy { origin: PolicyOrigin::Unchanged, ..self },
        }
    }

    /// The result of committing this proposal over the `stored` policy.
    #[must_use]
    pub fn replacing(self, stored: KeyspacePolicy) -> KeyspacePolicy {
        let is_unchanged = self.origin == PolicyOrigin::Unchanged;
        KeyspacePolicy {
            origin: if is_unchanged { stored.origin } else { PolicyOrigin::Chosen },
            ..self
        }
    }

    /// Keeps the stored `acks` of a default policy as every release computes it, because all
    /// members must reach the same state.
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

impl ControlState {
    /// The policy that applies in a shard. Unless an operator has set `acks`, it is the safest one
    /// under which the shard's data nodes keep accepting writes when one of them fails.
    #[must_use]
    pub fn adapt(&self, stored: &KeyspacePolicy, shard: ShardId) -> KeyspacePolicy {
        if stored.origin == PolicyOrigin::Chosen {
            return *stored;
        }
        let staying = self.nodes_of(shard).filter(|node| {
            self.drain(*node) != Some(Drain::Removal) && !self.names.superseded.contains(node)
        });
        let places: Vec<&Location> = staying.filter_map(|node| self.location(node)).collect();
        let zones: SortedSet<_> = places.iter().map(|it| (&it.region, &it.zone)).collect();
        let is_zoned = zones.len() >= 3 && self.obstacle_to_spread(shard).is_none();
        let (acks, on_lost) = match places.len() {
            0 | 1 => (Acks::Async, stored.acks.on_lost),
            2 if stored.on_lost_mark != 0 => (Acks::SemiSync(1), OnLost::Degrade),
            _ if is_zoned => (Acks::CrossZone, stored.acks.on_lost),
            _ => (Acks::SemiSync(1), stored.acks.on_lost),
        };
        KeyspacePolicy { acks: AckPolicy { acks, on_lost, ..stored.acks }, ..*stored }
    }
}
