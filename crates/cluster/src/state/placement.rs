//! Where leaders may be, and the rules that depend on zones.
//!
//! Placement never decides which log survives. If the best log is on a node that should not lead,
//! that node becomes an *interim* leader, which accepts no writes and hands over (ADR 48).

use serde::{Deserialize, Serialize};
use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{NodeId, ShardId, SortedMap, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{ControlState, Location, Member, MemberKind, Shard};

/// The default `replica-priority`.
pub const PRIORITY: u64 = 100;

/// Why a node gives up its roles. It records this in place of its `replica-priority`, so the drain
/// ends when the node restarts and records that parameter again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drain {
    /// It is about to be stopped. It should neither lead nor vote.
    Maintenance,
    /// It is about to be removed, so it also leaves the electable set.
    Removal,
}

impl Drain {
    /// The recorded value, which is above the range of `replica-priority`.
    #[must_use]
    pub fn as_priority(self) -> u64 {
        u64::MAX - self as u64
    }

    /// The inverse of [`Drain::as_priority`].
    #[must_use]
    pub fn from_priority(priority: u64) -> Option<Drain> {
        [Drain::Maintenance, Drain::Removal].into_iter().find(|it| it.as_priority() == priority)
    }

    /// The name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Drain::Maintenance => "maintenance",
            Drain::Removal => "removal",
        }
    }
}

/// The replicated placement policy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LeaderPlacement {
    /// The zones in which leaders may be, the preferred one first. Empty for any zone.
    pub leader_zones: Vec<String>,
    /// The members whose `replica-priority` is not the default, or that have a [`Drain`].
    pub priorities: SortedMap<NodeId, u64>,
    /// The shards whose latest epoch was granted to an interim leader.
    pub interim: SortedSet<ShardId>,
}

/// Orders the candidates for leadership. The lowest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Preference {
    /// The position of its zone in `leader-zones`, and its priority.
    Allowed(usize, u64),
    /// Only an operator can make it the leader.
    Barred,
}

impl ControlState {
    /// A member's region and zone.
    #[must_use]
    pub fn location(&self, node: NodeId) -> Option<&Location> {
        self.members.get(&node).map(|member| &member.location)
    }

    /// Whether `node` is a member that joined as a read replica.
    #[must_use]
    pub fn is_read_replica(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.kind == MemberKind::ReadReplica)
    }

    /// The read replicas of a shard.
    pub fn read_replicas_of(&self, shard: ShardId) -> impl Iterator<Item = &Member> {
        let replicas = self.members.values().filter(|it| it.kind == MemberKind::ReadReplica);
        replicas.filter(move |member| self.shard_of(member.node) == shard)
    }

    /// Whether a member must not vote.
    #[must_use]
    pub fn is_barred(&self, node: NodeId) -> bool {
        self.barred.contains(&node) || self.is_read_replica(node)
    }

    /// Whether the cluster is unsharded, and at most two members may vote, of which none is a
    /// witness.
    #[must_use]
    pub fn is_pair(&self) -> bool {
        let may_vote = || self.members.values().filter(|member| !self.is_barred(member.node));
        !self.sharding.is_enabled()
            && may_vote().nth(2).is_none()
            && may_vote().all(|member| member.kind == MemberKind::Data)
    }

    /// A member's `replica-priority`. It is 0 for a read replica and for a drained node.
    #[must_use]
    pub fn priority(&self, node: NodeId) -> u64 {
        let never_leads = self.is_read_replica(node) || self.drain(node).is_some();
        if never_leads { 0 } else { self.recorded_priority(node) }
    }

    /// The value of a member's last `SetPriority`.
    #[must_use]
    pub fn recorded_priority(&self, node: NodeId) -> u64 {
        self.placement.priorities.get(&node).copied().unwrap_or(PRIORITY)
    }

    /// Why a member is drained, if it is.
    #[must_use]
    pub fn drain(&self, node: NodeId) -> Option<Drain> {
        Drain::from_priority(self.recorded_priority(node))
    }

    /// The position of a member's zone in `leader-zones`, or the list's length.
    #[must_use]
    pub fn zone_rank(&self, node: NodeId) -> usize {
        let (zones, own) = (&self.placement.leader_zones, self.location(node).map(|it| &it.zone));
        zones.iter().position(|zone| Some(zone) == own).unwrap_or(zones.len())
    }

    /// How much the policies favor `node` as a leader.
    #[must_use]
    pub fn preference(&self, node: NodeId) -> Preference {
        let (rank, priority) = (self.zone_rank(node), self.priority(node));
        let is_outside = rank > 0 && rank == self.placement.leader_zones.len();
        if is_outside || priority == 0 {
            Preference::Barred
        } else {
            Preference::Allowed(rank, priority)
        }
    }

    /// Whether the regions allow an automatic failover between two nodes. `leader-zones` replaces
    /// this rule.
    #[must_use]
    pub fn is_in_region_of(&self, leader: NodeId, node: NodeId) -> bool {
        let region = |node| self.location(node).map(|it| &it.region);
        !self.placement.leader_zones.is_empty() || region(node) == region(leader)
    }

    /// Whether the cluster may choose `node` to follow `leader` in office.
    #[must_use]
    pub fn may_succeed(&self, leader: NodeId, node: NodeId) -> bool {
        self.preference(node) != Preference::Barred && self.is_in_region_of(leader, node)
    }

    /// Whether the electable nodes that have `reported` include a holder of every committed record
    /// (rule 9).
    #[must_use]
    pub fn is_election_quorum(&self, shard: &Shard, reported: impl Fn(NodeId) -> bool) -> bool {
        let missing = shard.electable.iter().filter(|node| !reported(**node));
        let missing: Vec<_> = missing.map(|node| self.location(*node)).collect();
        if shard.acks == Acks::CrossZone && is_planted(Defect::ZonesCounted) {
            let zone = shard.electable.iter().map(|node| self.location(*node));
            return missing.len() <= zone.filter(|it| Some(it) == missing.first()).count();
        }
        shard.acks.survives_without(shard.electable.len(), &missing)
    }

    /// Whether any election finds a record that the leader and these followers have. Under `async`
    /// an election may pass over unreachable nodes, so every electable node needs the record.
    #[must_use]
    pub fn survives_failover(&self, shard: &Shard, has_record: impl Fn(NodeId) -> bool) -> bool {
        !self.is_election_quorum(shard, |node| node != shard.leader && !has_record(node))
            && (shard.acks != Acks::Async
                || shard.electable.iter().all(|node| *node == shard.leader || has_record(*node)))
    }

    /// Whether this record would break `cross-zone`, whose elections rely on the zones in which the
    /// records were committed.
    #[must_use]
    pub fn misplaces(&self, member: &Member) -> bool {
        let policies = self.keyspaces.values().map(|policy| policy.acks.acks);
        let mut rules = policies.chain(self.shards.values().map(|shard| shard.acks));
        let is_wrong = match self.location(member.node) {
            Some(known) => *known != member.location && self.members.len() > 1,
            None => member.location.zone.is_empty(),
        };
        member.kind == MemberKind::Data && is_wrong && rules.any(|acks| acks == Acks::CrossZone)
    }

    /// The followers from which a read replica should take the log instead of from a leader in
    /// another zone, the best first. Only older read replicas qualify, which rules out cycles.
    #[must_use]
    pub fn sources_of(&self, replica: NodeId, leader: NodeId) -> Vec<&Member> {
        let Some(own) = self.members.get(&replica) else { return Vec::new() };
        if own.location == Location::default() || self.location(leader) == Some(&own.location) {
            return Vec::new();
        }
        let rank = |it: &Member| (it.kind == MemberKind::ReadReplica, it.generation, it.node);
        let is_source = |it: &&Member| {
            it.kind.has_data()
                && it.location == own.location
                && self.shard_of(it.node) == self.shard_of(replica)
                && rank(it) < rank(own)
        };
        let mut sources: Vec<&Member> = self.members.values().filter(is_source).collect();
        sources.sort_by_key(|member| rank(member));
        sources
    }

    /// Why `acks cross-zone` could not be met, if it could not.
    #[must_use]
    pub fn obstacle_to_cross_zone(&self) -> Option<String> {
        self.shards.keys().find_map(|shard| self.obstacle_to_spread(*shard))
    }

    pub(super) fn obstacle_to_spread(&self, shard: ShardId) -> Option<String> {
        let nodes: Vec<_> = self.nodes_of(shard).map(|it| (it, self.location(it))).collect();
        let unlabelled = nodes.iter().find(|(_, at)| at.is_none_or(|at| at.zone.is_empty()));
        if let Some((node, _)) = unlabelled {
            return Some(format!("node {node} has no zone; restart it with --zone NAME"));
        }
        let is_spread = nodes.iter().any(|(_, at)| *at != nodes[0].1);
        (!is_spread).then(|| format!("all data nodes of shard {} are in one zone", shard.0))
    }

    /// Why a shard could not serve slots under the zone policies, if it could not.
    #[must_use]
    pub fn obstacle_to_slots(&self, shard: ShardId) -> Option<String> {
        let zones = self.placement.leader_zones.len();
        if zones > 0 && self.nodes_of(shard).all(|node| self.zone_rank(node) == zones) {
            return Some(format!("shard {} has no data node in leader-zones", shard.0));
        }
        let crosses = self.keyspaces.values().any(|policy| policy.acks.acks == Acks::CrossZone);
        self.obstacle_to_spread(shard).filter(|_| crosses)
    }

    /// Why `zones` cannot be the value of `leader-zones`, if it cannot.
    #[must_use]
    pub fn obstacle_to_leader_zones(&self, zones: &[String]) -> Option<String> {
        let has_node = |shard: &ShardId, zone: &String| {
            self.nodes_of(*shard).any(|node| self.location(node).is_some_and(|it| it.zone == *zone))
        };
        let is_unknown = |zone: &&String| !self.shards.keys().any(|shard| has_node(shard, zone));
        if let Some(zone) = zones.iter().find(is_unknown) {
            return Some(format!("no data node is in zone {zone:?}"));
        }
        let is_outside = |shard: &&ShardId| !zones.iter().any(|zone| has_node(shard, zone));
        let outside = self.shards.keys().find(is_outside).filter(|_| !zones.is_empty());
        outside.map(|shard| format!("shard {} has no data node in these zones", shard.0))
    }
}
