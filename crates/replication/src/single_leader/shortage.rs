//! Whether a group has the data nodes that its policies need, even with all of them running.

use std::fmt;

use super::Acks;

/// A data node's region and zone.
pub type Place<'a> = (&'a str, &'a str);

/// A policy that only another node or a change of policy can satisfy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// `acks` needs more than this number of followers.
    Followers(Acks, usize),
    /// `acks` is `cross-zone`, and the leader and its followers are in one zone.
    Zones,
    /// No node is in `leader-zones`.
    LeaderZones,
}

impl Shortage {
    /// Checks `acks` against a number of followers.
    #[must_use]
    pub fn of_followers(acks: Acks, followers: usize) -> Option<Shortage> {
        acks.needed(followers).is_none().then_some(Shortage::Followers(acks, followers))
    }

    /// Checks `acks` against all data nodes of a group.
    #[must_use]
    pub fn of_acks(acks: Acks, nodes: &[Place<'_>]) -> Option<Shortage> {
        let lacks_zone = acks == Acks::CrossZone && nodes.iter().all(|place| *place == nodes[0]);
        Shortage::of_followers(acks, nodes.len().saturating_sub(1))
            .or(lacks_zone.then_some(Shortage::Zones))
    }

    /// Checks `acks` and `leader-zones` against all data nodes of a group.
    #[must_use]
    pub fn of(acks: Acks, leader_zones: &[String], nodes: &[Place<'_>]) -> Option<Shortage> {
        let has_node = |zone: &String| nodes.iter().any(|(_, own)| own == zone);
        let lacks_leader = !leader_zones.is_empty() && !leader_zones.iter().any(has_node);
        Shortage::of_acks(acks, nodes).or(lacks_leader.then_some(Shortage::LeaderZones))
    }

    /// The operator's two ways out.
    #[must_use]
    pub fn remedy(self) -> String {
        let place = match self {
            Shortage::Zones | Shortage::Followers(Acks::CrossZone, _) => " in another zone",
            Shortage::Followers(..) => "",
            Shortage::LeaderZones => " in one of the leader-zones",
        };
        let policy = match self {
            Shortage::Followers(_, 0) => "acks=async".into(),
            Shortage::Followers(_, count) => format!("acks=semi-sync:{count}"),
            Shortage::Zones => "acks=semi-sync:1".into(),
            Shortage::LeaderZones => "leader-zones=any".into(),
        };
        format!("add a data node{place}, or run `trefoil keyspace alter default {policy}`")
    }

    /// The reason for refusing a removal that would cause this shortage.
    #[must_use]
    pub fn refusal(self) -> String {
        format!("the removal would leave {self}; first {}", self.remedy())
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shortage::Followers(acks, count) => {
                write!(f, "too few followers ({count}) for acks {acks}")
            }
            Shortage::Zones => f.write_str("only one zone for acks cross-zone"),
            Shortage::LeaderZones => f.write_str("no data node in leader-zones"),
        }
    }
}
