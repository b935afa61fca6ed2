//! What kind of node this is. Every other module asks [`Topology`], and has no rule of its own.
//!
//! The value is derived from a few facts. Each fact has one writer, and a change of any derives the
//! value again, so a reader pays for one atomic load.

use std::sync::Mutex;

use crossbeam_utils::atomic::AtomicCell;
use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;

use crate::sync::lock;

/// A node's place in its cluster. The parts are independent: a region, for example, is also a group
/// with a leader.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C, align(4))]
pub struct Topology {
    /// What the process is for.
    pub kind: NodeKind,
    /// How it gets its leader.
    pub group: Group,
    /// How the cluster replicates. A proxy knows only whether its cluster is leaderless.
    pub mode: Mode,
    /// How the keys are divided among the nodes.
    pub division: Division,
}

/// What a process is for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum NodeKind {
    /// It stores data, and may lead.
    #[default]
    Data,
    /// It stores data, and never votes, leads or acknowledges writes.
    ReadReplica,
    /// It only votes.
    Witness,
    /// It forwards commands to a cluster of which it is no member.
    Proxy,
}

/// How a node gets its leader.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Group {
    /// It starts epochs by itself. Other nodes may follow it with REPLICAOF.
    #[default]
    Standalone,
    /// It follows the node that REPLICAOF has named.
    ReplicaOf,
    /// The control plane grants epochs and leases.
    Managed,
}

/// A cluster's replication mode.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Mode {
    /// One node accepts the writes to a key.
    #[default]
    SingleLeader,
    /// Each region has all keys, and accepts writes by itself.
    MultiLeader,
    /// The member table says so, there is a replication factor, or there are several members and a
    /// default `r` or `w` other than 1.
    Leaderless,
}

/// How the keys are divided among the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Division {
    /// Every data node has all keys.
    #[default]
    None,
    /// Single-leader shards own slots.
    Shards,
    /// Each partition is on `n` leaderless nodes, which may be all of them.
    Partitions,
}

impl Mode {
    /// Its name in flags and replies.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mode::SingleLeader => "single-leader",
            Mode::MultiLeader => "multi-leader",
            Mode::Leaderless => "leaderless",
        }
    }
}

impl Topology {
    /// Whether the process is a proxy.
    #[inline]
    #[must_use]
    pub fn is_proxy(self) -> bool {
        self.kind == NodeKind::Proxy
    }

    /// Whether the node only votes, and holds no data.
    #[inline]
    #[must_use]
    pub fn is_witness(self) -> bool {
        self.kind == NodeKind::Witness
    }

    /// Whether the node is a read replica.
    #[inline]
    #[must_use]
    pub fn is_read_replica(self) -> bool {
        self.kind == NodeKind::ReadReplica
    }

    /// Whether another node takes over by itself when the leader fails. A proxy assumes so.
    #[inline]
    #[must_use]
    pub fn is_managed(self) -> bool {
        self.group == Group::Managed
    }

    /// Whether the node follows the leader that REPLICAOF has named.
    #[inline]
    #[must_use]
    pub fn follows_by_hand(self) -> bool {
        self.group == Group::ReplicaOf
    }

    /// Whether the node belongs to a region or a leaderless member, and so merges others' writes.
    #[inline]
    #[must_use]
    pub fn merges(self) -> bool {
        self.mode != Mode::SingleLeader && !self.is_proxy()
    }

    /// Whether the cluster is leaderless, so that no single node has all writes.
    #[inline]
    #[must_use]
    pub fn is_leaderless(self) -> bool {
        self.mode == Mode::Leaderless
    }

    /// Whether the cluster has single-leader shards.
    #[inline]
    #[must_use]
    pub fn is_sharded(self) -> bool {
        self.division == Division::Shards
    }

    /// Whether the node is a leaderless one with a replication factor.
    #[inline]
    #[must_use]
    pub fn has_partitions(self) -> bool {
        self.division == Division::Partitions
    }

    /// Whether other shards or members write logs of their own.
    #[inline]
    #[must_use]
    pub fn has_other_logs(self) -> bool {
        self.merges() || self.is_sharded()
    }

    /// Whether the node has a member list, a member table or a control plane. A node without one
    /// knows others only through REPLICAOF.
    #[inline]
    #[must_use]
    pub fn has_membership(self) -> bool {
        self.merges() || self.is_managed()
    }
}

/// The inputs of a [`Topology`].
#[derive(Default)]
struct Facts {
    kind: NodeKind,
    is_managed: bool,
    has_leader_link: bool,
    has_slot_table: bool,
    has_member_map: bool,
    has_other_members: bool,
    has_replication_factor: bool,
    has_default_quorums: bool,
    /// The member table says so or, on a proxy, the cluster's nodes do.
    is_called_leaderless: bool,
}

impl Facts {
    fn topology(&self) -> Topology {
        let group = match self {
            Facts { is_managed: true, .. } => Group::Managed,
            Facts { has_leader_link: true, .. } => Group::ReplicaOf,
            _ => Group::Standalone,
        };
        let mode = match self {
            Facts { is_called_leaderless: true, .. } => Mode::Leaderless,
            Facts { has_member_map: false, .. } => Mode::SingleLeader,
            Facts { has_replication_factor: true, .. }
            | Facts { has_default_quorums: true, has_other_members: true, .. } => Mode::Leaderless,
            _ => Mode::MultiLeader,
        };
        let division = match self {
            Facts { has_replication_factor: true, .. } => Division::Partitions,
            Facts { has_slot_table: true, .. } => Division::Shards,
            _ => Division::None,
        };
        Topology { kind: self.kind, group, mode, division }
    }
}

/// The topology that a node's threads share.
#[derive(Default)]
pub struct SharedTopology {
    facts: Mutex<Facts>,
    /// Derived from `facts`, and stored only under their lock.
    current: AtomicCell<Topology>,
}

const _: () = assert!(AtomicCell::<Topology>::is_lock_free());

impl SharedTopology {
    /// The topology in force.
    #[inline]
    #[must_use]
    pub fn get(&self) -> Topology {
        self.current.load()
    }

    /// Called at start-up, and by the control thread when a standalone node gets a second member.
    pub fn set_managed(&self, is_managed: bool) {
        self.change(|facts| facts.is_managed = is_managed);
    }

    /// Makes the process a proxy. Its commands wait for a new leader, as in a managed cluster.
    pub fn become_proxy(&self) {
        self.change(|facts| {
            facts.kind = NodeKind::Proxy;
            facts.is_managed = true;
        });
    }

    /// On a proxy, takes the mode that the cluster's nodes report.
    pub fn set_called_leaderless(&self, is_leaderless: bool) {
        self.change(|facts| facts.is_called_leaderless = is_leaderless);
    }

    /// Takes the node's kind and the default quorums.
    pub(crate) fn on_settings(&self, settings: &Settings) {
        let settings = &settings.replication;
        self.change(|facts| {
            facts.has_default_quorums = settings.has_default_quorums();
            facts.kind = match facts.kind {
                NodeKind::Proxy => NodeKind::Proxy,
                _ if settings.is_witness() => NodeKind::Witness,
                _ if settings.is_read_replica() => NodeKind::ReadReplica,
                _ => NodeKind::Data,
            };
        });
    }

    pub(crate) fn on_member_map(&self, map: &RegionMap) {
        self.change(|facts| {
            facts.has_member_map = true;
            facts.has_other_members = map.others().next().is_some();
            facts.is_called_leaderless = map.is_called_leaderless();
            facts.has_replication_factor = map.copies().is_some();
        });
    }

    pub(crate) fn on_leader_link(&self, exists: bool) {
        self.change(|facts| facts.has_leader_link = exists);
    }

    pub(crate) fn on_slot_table(&self, exists: bool) {
        self.change(|facts| facts.has_slot_table = exists);
    }

    fn change(&self, change: impl FnOnce(&mut Facts)) {
        let mut facts = lock(&self.facts);
        change(&mut facts);
        self.current.store(facts.topology());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode_of(flags: &[(&str, &str)]) -> Mode {
        let shared = SharedTopology::default();
        let settings = Settings::default();
        for (name, value) in flags {
            trefoil_config::put(&settings, &[(name.as_bytes(), value.as_bytes())]).unwrap();
        }
        shared.on_settings(&settings);
        if let Some(map) = RegionMap::configured(&settings.replication).unwrap() {
            shared.on_member_map(&map);
        }

        shared.get().mode
    }

    #[test]
    fn a_replication_factor_or_a_quorum_of_several_members_makes_a_list_leaderless() {
        let list = [("region", "a"), ("regions", "a=h:1,b=h:2,c=h:3")];
        let with = |flag| [&list[..], &[flag]].concat();
        assert_eq!(mode_of(&[("w", "quorum")]), Mode::SingleLeader);
        assert_eq!(mode_of(&list), Mode::MultiLeader);
        let sole = [("region", "a"), ("regions", "a=h:1,b="), ("w", "quorum")];
        assert_eq!(mode_of(&sole), Mode::MultiLeader);
        for flag in [("n", "2"), ("r", "2"), ("w", "quorum")] {
            assert_eq!(mode_of(&with(flag)), Mode::Leaderless, "{flag:?}");
        }
    }

    #[test]
    fn a_change_of_one_fact_keeps_the_others() {
        let shared = SharedTopology::default();
        shared.on_slot_table(true);
        shared.on_leader_link(true);
        assert!(shared.get().follows_by_hand() && shared.get().is_sharded());
        shared.become_proxy();
        shared.set_called_leaderless(true);
        shared.on_settings(&Settings::default());
        let proxy = shared.get();
        assert!(proxy.is_proxy() && proxy.is_managed() && proxy.is_leaderless() && !proxy.merges());
    }
}
