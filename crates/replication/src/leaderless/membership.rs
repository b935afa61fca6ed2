//! One version of the member table, with the zones and partition placement that follow from it.

use std::ops::Deref;

use trefoil_clock::{RegionId, ShardId, Shards};

use super::{PreferenceLists, first_replicas};
use crate::multi_leader::Members;

/// An immutable member table. Cores receive it as an argument, so a driver can replace it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    members: Members,
    /// Whether each member is in this node's zone.
    is_near: Vec<bool>,
    /// The preference lists that follow from a static member list.
    lists: Option<PreferenceLists>,
    /// Under live membership: the `n` of quorums, and the replicas of each data partition. During a
    /// change, a partition can have more or fewer than `n`.
    assigned: Option<(usize, Vec<Vec<RegionId>>)>,
    /// The partitions assigned to each member.
    partitions: Vec<Shards>,
    /// By partition, the replica that its commands are sent to.
    firsts: Vec<Option<RegionId>>,
}

impl Deref for Membership {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.members
    }
}

impl Membership {
    /// `names` are in id order and may start with `zone/`. `retired` has a bit for each removed
    /// member. Without a replication factor `n`, every member stores everything.
    #[must_use]
    pub fn new(names: &[String], retired: u64, own: RegionId, n: Option<usize>) -> Membership {
        let members = Members::new(own, names.len(), retired);
        let lists = n.map(|n| PreferenceLists::new(zones(names), n));
        let partitions = members.all().map(|id| match &lists {
            Some(lists) => Shards::COMMON.with(lists.of(id, |it| !members.is_gone(it))),
            None => Shards::ALL,
        });
        let is_near = names.iter().map(|name| zone(name) == zone(&names[own.0 as usize])).collect();
        let (partitions, firsts) = (partitions.collect(), Vec::new());
        Membership { members, is_near, partitions, lists, assigned: None, firsts }.balanced()
    }

    /// A table in which the `n` of quorums and the replicas of each data partition are `assigned`.
    #[must_use]
    pub fn assigned(
        names: &[String],
        members: Members,
        assigned: Option<(usize, Vec<Vec<RegionId>>)>,
    ) -> Membership {
        let mut table =
            Membership { members, assigned, ..Membership::new(names, 0, members.own(), None) };
        if table.assigned.is_some() {
            let partitions_of = |id| {
                let is_assigned =
                    |partition: &ShardId| table.assigned_replicas(*partition).contains(&id);
                Shards::COMMON.with(Shards::DATA.iter().filter(is_assigned).collect())
            };
            table.partitions = members.all().map(partitions_of).collect();
        }
        table.balanced()
    }

    fn balanced(self) -> Membership {
        let replicas: Vec<_> =
            Shards::ALL.iter().map(|it| self.replicas_of(it).collect()).collect();
        Membership { firsts: first_replicas::balance(&replicas), ..self }
    }

    fn assigned_replicas(&self, partition: ShardId) -> &[RegionId] {
        let replicas = || self.assigned.as_ref()?.1.get(partition.0.checked_sub(1)? as usize);
        replicas().map_or(&[], Vec::as_slice)
    }

    /// The assigned replicas, then the other members that have partitions, rotated to spread hints.
    fn assigned_order(&self, partition: ShardId) -> Vec<RegionId> {
        let replicas = self.assigned_replicas(partition);
        let stands_in = |id: &RegionId| {
            !replicas.is_empty() && !replicas.contains(id) && self.shards_of(*id) != Shards::COMMON
        };
        let mut others: Vec<RegionId> = self.all().filter(stands_in).collect();
        let first = partition.0 as usize % others.len().max(1);
        others.rotate_left(first);
        [replicas, &others].concat()
    }

    /// The preference lists of a static, partitioned table.
    #[must_use]
    pub fn preference_lists(&self) -> Option<&PreferenceLists> {
        self.lists.as_ref()
    }

    /// The replication factor `n`, if the data is partitioned.
    #[must_use]
    pub fn copies(&self) -> Option<usize> {
        self.lists.as_ref().map(PreferenceLists::copies).or(self.assigned.as_ref().map(|(n, _)| *n))
    }

    /// The partitions among which keys are divided. There are none without `n`.
    #[must_use]
    pub fn data_partitions(&self) -> Shards {
        match &self.assigned {
            Some((_, replicas)) => Shards::of_bits((2 << replicas.len()) - 2),
            None if self.lists.is_some() => Shards::DATA,
            None => Shards::NONE,
        }
    }

    /// Whether every member that stores data stores all of it, as in a cluster of at most `n`
    /// nodes.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        let all = self.data_partitions();
        self.partitions.iter().all(|it| it.includes(all) || it.among(all).is_empty())
    }

    /// The partitions assigned to `member`. It may not store them yet.
    #[must_use]
    pub fn shards_of(&self, member: RegionId) -> Shards {
        self.partitions.get(member.0 as usize).copied().unwrap_or_default()
    }

    /// The partition's preference list: its replicas, followed by their stand-ins.
    pub fn order_of(&self, partition: ShardId) -> impl Iterator<Item = RegionId> {
        let order = self.lists.iter();
        order
            .flat_map(move |lists| lists.order(partition, |member| !self.is_gone(member)))
            .chain(self.assigned_order(partition))
    }

    /// The replica that the partition's commands are sent to. Each member has an even share.
    #[must_use]
    pub fn first_replica(&self, partition: ShardId) -> Option<RegionId> {
        *self.firsts.get(partition.0 as usize)?
    }

    /// The members in the order in which they are chosen to run the partition's commands.
    pub fn serving_order(&self, partition: ShardId) -> impl Iterator<Item = RegionId> {
        let first = self.first_replica(partition);
        first.into_iter().chain(self.order_of(partition).filter(move |it| Some(*it) != first))
    }

    /// The replicas to which the partition is assigned.
    pub fn replicas_of(&self, partition: ShardId) -> impl Iterator<Item = RegionId> {
        let count = self
            .preference_lists()
            .map_or(self.assigned_replicas(partition).len(), PreferenceLists::copies);
        self.order_of(partition).take(count)
    }

    /// Whether `member` is in this node's zone. Members without a zone count as one zone here.
    #[must_use]
    pub fn is_near(&self, member: RegionId) -> bool {
        self.is_near.get(member.0 as usize) == Some(&true)
    }
}

fn zone(name: &str) -> Option<&str> {
    name.split_once('/').map(|(zone, _)| zone)
}

/// Numbers each member's zone for placement. A member without a zone gets one to itself.
#[must_use]
pub fn zones(names: &[String]) -> Vec<usize> {
    let is_same = |one: &str, other: &str| zone(one).is_some() && zone(one) == zone(other);
    let first = |name: &str| names.iter().position(|other| is_same(name, other));
    names.iter().enumerate().map(|(at, name)| first(name).unwrap_or(at)).collect()
}
