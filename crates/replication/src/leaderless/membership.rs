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
    placement: Option<Placement>,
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
        Membership { members, is_near, shards: shards.collect(), placement }
    }

    /// The preference lists, if the data is sharded.
    #[must_use]
    pub fn placement(&self) -> Option<&Placement> {
        self.placement.as_ref()
    }

    /// The replication factor `n`, if the data is sharded.
    #[must_use]
    pub fn copies(&self) -> Option<usize> {
        self.placement.as_ref().map(Placement::copies)
    }

    /// The shards assigned to `member`. It may not store them yet.
    #[must_use]
    pub fn shards_of(&self, member: RegionId) -> Shards {
        self.shards.get(member.0 as usize).copied().unwrap_or_default()
    }

    /// The shard's preference list: its replicas, followed by their stand-ins.
    pub fn order_of(&self, shard: ShardId) -> impl Iterator<Item = RegionId> {
        let order = self.placement.iter();
        order.flat_map(move |placement| placement.order(shard, |member| !self.is_gone(member)))
    }

    /// The replicas to which the shard is assigned.
    pub fn homes_of(&self, shard: ShardId) -> impl Iterator<Item = RegionId> {
        self.order_of(shard).take(self.copies().unwrap_or(0))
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
