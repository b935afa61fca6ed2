//! One version of the member table, with the zones and shard placement that follow from it.

use std::ops::Deref;

use trefoil_clock::{RegionId, ShardId, Shards};

use super::Placement;
use crate::multi_leader::Members;

/// An immutable member table. Cores receive it as an argument, so a driver can replace it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    members: Members,
    /// Whether each member is in this node's zone.
    is_near: Vec<bool>,
    /// The placement that follows from a static list.
    placement: Option<Placement>,
    /// Under live membership: the `n` of quorums, and the replicas of each data shard. During a
    /// change, a shard can have more or fewer than `n`.
    assigned: Option<(usize, Vec<Vec<RegionId>>)>,
    /// The shards assigned to each member.
    shards: Vec<Shards>,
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
        let placement = n.map(|n| Placement::new(zones(names), n));
        let shards = members.all().map(|id| match &placement {
            Some(placement) => Shards::COMMON.with(placement.of(id, |it| !members.is_gone(it))),
            None => Shards::ALL,
        });
        let is_near = names.iter().map(|name| zone(name) == zone(&names[own.0 as usize])).collect();
        Membership { members, is_near, shards: shards.collect(), placement, assigned: None }
    }

    /// A table in which the `n` of quorums and the replicas of each data shard are `assigned`.
    #[must_use]
    pub fn assigned(
        names: &[String],
        members: Members,
        assigned: Option<(usize, Vec<Vec<RegionId>>)>,
    ) -> Membership {
        let mut table =
            Membership { members, assigned, ..Membership::new(names, 0, members.own(), None) };
        if table.assigned.is_some() {
            let shards_of = |id| {
                let is_home = |shard: &ShardId| table.assigned_homes(*shard).contains(&id);
                Shards::COMMON.with(Shards::DATA.iter().filter(is_home).collect())
            };
            table.shards = members.all().map(shards_of).collect();
        }
        table
    }

    fn assigned_homes(&self, shard: ShardId) -> &[RegionId] {
        let homes = || self.assigned.as_ref()?.1.get(shard.0.checked_sub(1)? as usize);
        homes().map_or(&[], Vec::as_slice)
    }

    /// The assigned replicas, then the other members that have shards, rotated to spread hints.
    fn assigned_order(&self, shard: ShardId) -> Vec<RegionId> {
        let homes = self.assigned_homes(shard);
        let stands_in = |id: &RegionId| {
            !homes.is_empty() && !homes.contains(id) && self.shards_of(*id) != Shards::COMMON
        };
        let mut others: Vec<RegionId> = self.all().filter(stands_in).collect();
        let first = shard.0 as usize % others.len().max(1);
        others.rotate_left(first);
        [homes, &others].concat()
    }

    /// The preference lists of a static, sharded table.
    #[must_use]
    pub fn placement(&self) -> Option<&Placement> {
        self.placement.as_ref()
    }

    /// The replication factor `n`, if the data is sharded.
    #[must_use]
    pub fn copies(&self) -> Option<usize> {
        self.placement.as_ref().map(Placement::copies).or(self.assigned.as_ref().map(|(n, _)| *n))
    }

    /// Whether every member that stores data stores all of it, as in a cluster of at most `n`
    /// nodes.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        self.shards.iter().all(|it| it.includes(Shards::DATA) || it.among(Shards::DATA).is_empty())
    }

    /// The shards assigned to `member`. It may not store them yet.
    #[must_use]
    pub fn shards_of(&self, member: RegionId) -> Shards {
        self.shards.get(member.0 as usize).copied().unwrap_or_default()
    }

    /// The shard's preference list: its replicas, followed by their stand-ins.
    pub fn order_of(&self, shard: ShardId) -> impl Iterator<Item = RegionId> {
        let order = self.placement.iter();
        order
            .flat_map(move |placement| placement.order(shard, |member| !self.is_gone(member)))
            .chain(self.assigned_order(shard))
    }

    /// The replicas to which the shard is assigned.
    pub fn homes_of(&self, shard: ShardId) -> impl Iterator<Item = RegionId> {
        let count = self.placement().map_or(self.assigned_homes(shard).len(), Placement::copies);
        self.order_of(shard).take(count)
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
