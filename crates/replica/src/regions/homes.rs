//! Where clients reach the nodes of other regions, and which of them a command goes to that can't be run here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use trefoil_clock::{NodeId, RegionId, Shards};

use crate::sync::lock;

use super::Regions;

/// A node of another region, as clients reach it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Home {
    /// Who it is.
    pub node: NodeId,
    /// Its host.
    pub host: String,
    /// Its port for clients.
    pub port: u16,
}

/// See the module.
#[derive(Default)]
pub(super) struct Homes(Mutex<BTreeMap<RegionId, Arc<Home>>>);

/// Why nobody can be asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Nobody {
    /// No node has all of it.
    HasAll,
    /// None that has it can be reached.
    IsThere,
}

impl Regions {
    /// This is how clients reach a region's node: one that was dialled, or this one.
    pub fn set_home(&self, region: RegionId, home: Home) {
        lock(&self.homes.0).insert(region, Arc::new(home));
    }

    /// The reachable nodes that commands may be forwarded to. Empty unless the data is sharded.
    #[must_use]
    pub fn forwarding_targets(&self) -> Vec<Arc<Home>> {
        if self.map.copies().is_none() {
            return Vec::new();
        }
        let homes = lock(&self.homes.0).clone();
        let up = self.map.others().filter(|region| self.link(*region).is_up);
        up.filter_map(|region| homes.get(&region).cloned()).collect()
    }

    /// Nodes that have all of these shards together, as few as that takes in this zone, each with those that it is to
    /// answer for. None: somebody has to be there for it.
    pub fn spread(&self, mut shards: Shards) -> Option<Vec<(Arc<Home>, Shards)>> {
        let homes = lock(&self.homes.0).clone();
        let serves = |region: &RegionId| match *region == self.map.own() {
            true => self.quorum.here(),
            false if self.link(*region).is_up => self.quorum.serves(*region),
            false => Shards::NONE,
        };
        let mut spread = Vec::new();
        while !shards.is_empty() {
            // Another one that is about to let go of a shard refuses it.
            let belongs = |region: &RegionId| match *region == self.map.own() {
                true => serves(region),
                false => serves(region).among(self.map.shards_of(*region)),
            };
            let is_home = homes.keys().any(|it| !belongs(it).among(shards).is_empty());
            let have = |region: &RegionId| match is_home {
                true => belongs(region).among(shards),
                false => serves(region).among(shards),
            };
            // What a client has just written here it is to see, whoever else holds that by now.
            let (own, is_first) = (self.map.own(), spread.is_empty());
            let first = homes.keys().find(|it| is_first && **it == own && !have(it).is_empty());
            let worth = |region: &&RegionId| {
                let len = have(region).len();
                (len > 0 && self.map.is_near(**region), len)
            };
            let next = first.or_else(|| homes.keys().max_by_key(worth))?;
            let part = have(next);
            if part.is_empty() {
                return None;
            }
            spread.push((Arc::clone(&homes[next]), part));
            shards = shards.without(part);
        }
        Some(spread)
    }

    /// A node that has these shards: the `preferred` one if it does, else one that follows from `lot`, in this zone if there is one. Not one
    /// that is put off, and one that takes over others, or is about to let these go, only if nobody else is there. What is about several
    /// shards and `may_spread` goes to no other zone as a whole.
    pub fn home_of(
        &self,
        (shards, may_spread): (Shards, bool),
        (preferred, lot): (Option<NodeId>, u64),
        is_backing_off: impl Fn(NodeId) -> bool,
    ) -> Result<Arc<Home>, Nobody> {
        let is_far = |region: &RegionId| !self.map.is_near(*region);
        let may_spread = may_spread && shards.len() > 1;
        let has_all = |region: &RegionId| {
            self.quorum.serves(*region).includes(shards) && !(may_spread && is_far(region))
        };
        let mut have = self.map.others().filter(has_all);
        let nobody = if shards.len() > 1 { Nobody::HasAll } else { Nobody::IsThere };
        let Some(first) = have.next() else { return Err(nobody) };
        let homes = lock(&self.homes.0);
        let is_there = |region: &RegionId| self.link(*region).is_up;
        let up = std::iter::once(first).chain(have).filter(is_there);
        let up = up.filter_map(|region| Some((region, homes.get(&region)?)));
        let (late, ready): (Vec<_>, Vec<_>) =
            up.filter(|(_, home)| !is_backing_off(home.node)).partition(|(region, _)| {
                self.quorum.takes(*region) || !self.map.shards_of(*region).includes(shards)
            });
        let homes = if ready.is_empty() { late } else { ready };
        let preferred = homes.iter().find(|(_, home)| Some(home.node) == preferred).copied();
        let (far, near): (Vec<_>, Vec<_>) = homes.into_iter().partition(|(it, _)| is_far(it));
        let homes = if near.is_empty() { far } else { near };
        let drawn = || homes.get(lot as usize % homes.len().max(1)).copied();
        let home = preferred.or_else(drawn).map(|(_, home)| Arc::clone(home));
        // Others may have it together.
        home.ok_or(if may_spread { nobody } else { Nobody::IsThere })
    }
}
