//! What the changes feed needs to know about other members' logs.

use std::cmp::Ordering;

use trefoil_clock::{ClusterId, Dot, RegionId, Shards};

use crate::merging::state::Merging;
use crate::replica::Replica;
use crate::sync::lock;

/// A cursor from an unknown epoch or member gets a final error at this age.
pub(crate) const SUPERSEDED_AFTER_MS: u64 = 30_000;

impl Merging {
    /// The cluster id of a member's log, while its link is up. A node that refused the link may not
    /// have joined its region yet.
    pub(crate) fn cluster_of(&self, member: RegionId) -> Option<ClusterId> {
        let id = lock(&self.cluster_ids).get(&member).copied();
        id.filter(|_| self.link(member).is_up)
    }

    /// The first of these writes that this replica lacks and can no longer get. Only a leader can
    /// tell.
    pub(crate) fn find_lost(
        &self,
        replica: &Replica,
        mut ends: impl Iterator<Item = Dot>,
    ) -> Option<Dot> {
        if !replica.replication.is_leading() {
            return None;
        }
        // The lock keeps merges and membership changes out.
        let merger = self.merger();
        let map = self.map();
        let seen = replica.keyspace.seen(Shards::ALL);
        let held = replica.keyspace.held_by_all(Shards::ALL);
        // All replicas have a later record of the same writer, and none has reported this one.
        let is_abandoned = |dot: Dot| {
            let is_later = |end: Dot| {
                end.origin.region() == dot.origin.region()
                    && match end.origin.epoch().cmp(&dot.origin.epoch()) {
                        Ordering::Greater => true,
                        Ordering::Equal => false,
                        Ordering::Less => {
                            end.stamp.millis() > dot.stamp.millis() + SUPERSEDED_AFTER_MS
                        }
                    }
            };
            held.ends().any(is_later)
                && !map.others().any(|it| merger.stability.has_received(it, dot))
        };
        let is_unwritten = |dot: Dot| {
            dot.origin.region() == map.own() && dot.origin.epoch() >= replica.replication.epoch()
        };
        let is_lost = |dot| {
            merger.orphans.is_unobtainable(map, dot) || is_abandoned(dot) || is_unwritten(dot)
        };
        ends.find(|dot| !seen.covers(*dot) && is_lost(*dot))
    }
}
