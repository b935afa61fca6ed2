//! Whether this node can take its data for that of all regions or leaderless members.

use trefoil_clock::RegionId;
use trefoil_membership::Liveness;

use super::Replica;

impl Replica {
    /// Whether another member may have writes older than `age_ms` that have not arrived here. It is
    /// an estimate: a region's follower has no links, and goes by gossip if there is any.
    #[must_use]
    pub fn may_lack_remote_writes(&self, age_ms: u64, wall_ms: u64) -> bool {
        let Some(regions) = &self.regions else { return false };
        if self.replication.is_leading() {
            let mut links = regions.map().others().map(|peer| regions.link(peer));
            return links.any(|it| !it.is_up || it.lag_ms(wall_ms).is_none_or(|ms| ms > age_ms));
        }
        self.control_plane.live.view().is_some_and(|view| {
            let is_alive = |node| view.liveness.get(node) == Some(&Liveness::Alive);
            view.table.live().any(|(id, member)| {
                RegionId(id.into()) != regions.map().own() && !member.nodes.keys().any(is_alive)
            })
        })
    }
}
