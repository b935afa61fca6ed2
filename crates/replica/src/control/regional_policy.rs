//! Passes the policies that each region decides for itself, such as `acks`, on to new regions.
//!
//! A region whose policies are not the defaults publishes them in the catalog. A region that joins
//! later takes those of the oldest such region wherever its own are the defaults, and then
//! publishes too, which ends that. Only `acks` waits longer, for the nodes that it needs.

use serde::{Deserialize, Serialize};
use trefoil_clock::RegionId;
use trefoil_cluster::control::{ControlView, Request};
use trefoil_cluster::state::{
    DEFAULT_KEYSPACE, FAILOVER_TIMEOUT_MS, Failover, KeyspacePolicy, PolicyOrigin,
};
use trefoil_config::region_map::Participation;
use trefoil_replication::single_leader::{AckLevel, Acks, OnLost, Shortage};
use trefoil_store::catalog::{Change, Namespace};

use crate::replica::Replica;
use crate::single_leader::replication::FollowerState;
use crate::topology::Mode;

/// The policies that differ from their defaults. `leader-zones` names a region's own zones.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
struct Chosen {
    acks: Option<Acks>,
    level: Option<AckLevel>,
    on_lost: Option<OnLost>,
    failover: Option<Failover>,
    max_loss: Option<u64>,
    timeout_ms: Option<u64>,
}

/// A region's entry in the catalog.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Published {
    /// The regions from this id on have joined since the entry was first written.
    first_heir: u32,
    chosen: Chosen,
}

impl Chosen {
    fn of(policy: &KeyspacePolicy, timeout_ms: u64) -> Chosen {
        let default = KeyspacePolicy::alone();
        let has_on_lost = policy.on_lost_mark == 0 || policy.acks.on_lost != default.acks.on_lost;
        Chosen {
            acks: (policy.origin == PolicyOrigin::Chosen).then_some(policy.acks.acks),
            level: Some(policy.acks.level).filter(|it| *it != default.acks.level),
            on_lost: has_on_lost.then_some(policy.acks.on_lost),
            failover: Some(policy.failover).filter(|it| *it != default.failover),
            max_loss: policy.max_loss,
            timeout_ms: Some(timeout_ms).filter(|it| *it != FAILOVER_TIMEOUT_MS),
        }
    }

    fn or(self, other: Chosen) -> Chosen {
        Chosen {
            acks: self.acks.or(other.acks),
            level: self.level.or(other.level),
            on_lost: self.on_lost.or(other.on_lost),
            failover: self.failover.or(other.failover),
            max_loss: self.max_loss.or(other.max_loss),
            timeout_ms: self.timeout_ms.or(other.timeout_ms),
        }
    }

    /// The proposal that adds these choices to the `stored` policy.
    fn applied_to(self, stored: KeyspacePolicy) -> KeyspacePolicy {
        let mut policy = stored;
        policy.origin = self.acks.map_or(PolicyOrigin::Unchanged, |_| PolicyOrigin::Chosen);
        policy.acks.acks = self.acks.unwrap_or(stored.acks.acks);
        policy.acks.level = self.level.unwrap_or(stored.acks.level);
        if let Some(on_lost) = self.on_lost {
            policy.acks.on_lost = on_lost;
            policy.choose_on_lost();
        }
        policy.failover = self.failover.unwrap_or(stored.failover);
        policy.max_loss = self.max_loss;
        policy
    }
}

/// The policies of a region, as its leader sees them.
struct Regional {
    stored: KeyspacePolicy,
    own: Chosen,
    /// `own`, with what the region has yet to take.
    wanted: Chosen,
    published: Option<Published>,
    is_heir: bool,
}

impl Regional {
    fn of(replica: &Replica, view: &ControlView) -> Option<Regional> {
        let map = replica.members();
        // A region has the catalog once it is active.
        if replica.topology().mode != Mode::MultiLeader
            || !replica.replication.is_leading()
            || map.participation() != Participation::Active
            || replica.merging.is_joining(replica)
        {
            return None;
        }
        let stored = *view.state.keyspaces.get(DEFAULT_KEYSPACE)?;
        let own = Chosen::of(&stored, view.state.timers.timeout_ms);
        let published = read(replica, map.own());
        let mut entries = map.others().filter_map(|region| read(replica, region));
        let model = entries.find(|it| published.is_none() && it.first_heir <= map.own().0);
        let awaited = Chosen { acks: published.and_then(|it| it.chosen.acks), ..Chosen::default() };
        let wanted = own.or(model.map_or(awaited, |it| it.chosen));
        Some(Regional { stored, own, wanted, published, is_heir: model.is_some() })
    }
}

fn name(region: RegionId) -> Vec<u8> {
    format!("region/{}", region.0).into_bytes()
}

fn read(replica: &Replica, region: RegionId) -> Option<Published> {
    postcard::from_bytes(&replica.keyspace.catalog().get(Namespace::Policies, &name(region))?).ok()
}

/// The change that brings this region's entry up to date, if it needs one.
pub fn unpublished(replica: &Replica) -> Option<Change> {
    let view = replica.control_plane.view()?;
    let Regional { own, wanted, published, is_heir, .. } = Regional::of(replica, &view)?;
    let has_taken_all = wanted == Chosen { acks: wanted.acks, ..own };
    let is_needed = published.is_some() || is_heir || own != Chosen::default();
    let map = replica.members();
    let first_heir = published.map_or_else(|| map.all().count() as u32, |it| it.first_heir);
    let entry = Published { first_heir, chosen: wanted };
    (has_taken_all && is_needed && published != Some(entry)).then(|| {
        let value = postcard::to_vec(&entry).expect("a vector takes any value");
        Change { name: name(map.own()), value: Some(value) }
    })
}

/// The next request with which a new region takes the cluster's policies.
pub fn next_request(replica: &Replica) -> Option<Request> {
    let view = replica.control_plane.view()?;
    let Regional { stored, own, mut wanted, .. } = Regional::of(replica, &view)?;
    if let Some(timeout_ms) = wanted.timeout_ms.filter(|_| own.timeout_ms.is_none()) {
        return Some(Request::SetFailoverTimeout(timeout_ms));
    }
    wanted.acks.take_if(|acks| own.acks.is_none() && !has_nodes_for(*acks, replica, &view));
    let policy = wanted.applied_to(stored);
    (wanted != own).then(|| Request::SetPolicy { keyspace: DEFAULT_KEYSPACE.into(), policy })
}

/// Whether writes would go on under `acks`.
fn has_nodes_for(acks: Acks, replica: &Replica, view: &ControlView) -> bool {
    let followers = replica.replication.followers();
    let streaming =
        followers.iter().filter(|it| it.is_member && it.state == FollowerState::Streaming);
    let nodes = streaming.map(|it| it.node).filter(|node| !view.state.is_read_replica(*node));
    let locations = nodes.chain([view.own]).filter_map(|node| view.state.location(node));
    let places = Vec::from_iter(locations.map(|it| (it.region.as_str(), it.zone.as_str())));
    Shortage::of_acks(acks, &places).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_keeps_its_bytes_and_applying_it_makes_the_same_choices() {
        let chosen = Chosen {
            acks: Some(Acks::SemiSync(2)),
            level: Some(AckLevel::Flushed),
            on_lost: Some(OnLost::Block),
            failover: Some(Failover::Manual),
            max_loss: Some(7),
            timeout_ms: None,
        };
        let bytes = postcard::to_vec(&Published { first_heir: 3, chosen }).expect("it encodes");
        assert_eq!(bytes, [3, 1, 1, 2, 1, 1, 1, 0, 1, 1, 1, 7, 0]);
        let default = KeyspacePolicy::alone();
        for chosen in [chosen, Chosen { acks: None, ..chosen }, Chosen::default()] {
            let policy = chosen.applied_to(default).replacing(default);
            assert_eq!(Chosen::of(&policy, FAILOVER_TIMEOUT_MS), chosen);
        }
    }
}
