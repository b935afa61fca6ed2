//! Whether this member has all data and enough peers, and what is wrong with it otherwise.

use trefoil_clock::{RegionId, Shards};
use trefoil_membership::Liveness;

use crate::health::{Cause, Problem};
use crate::merging::state::Merging;
use crate::replica::Replica;

impl Merging {
    /// Whether this member waits for its initial sync, or has lost data.
    pub(crate) fn is_incomplete(&self, replica: &Replica) -> bool {
        self.is_joining(replica) || self.has_lost_data()
    }

    /// Whether this member may lack writes that it has acknowledged.
    pub(crate) fn is_in_doubt(&self) -> bool {
        !self.quorum.doubts().is_empty() || self.has_lost_data()
    }

    /// Checks that commands with the default quorums can run.
    pub(crate) fn check_quorum(&self, replica: &Replica) -> Result<(), Problem> {
        if !self.is_enabled {
            return Ok(());
        }
        if self.has_lost_data() {
            let text = "the other members reject this node because it has lost data";
            return Err(Cause::LostData.because(text));
        }
        let quorums = replica.quorums();
        let served = self.quorum.served();
        let lack = self
            .quorum
            .unavailable(self.quorum.effective(quorums, served), served.with(Shards::COMMON))
            .or_else(|| self.quorum.unavailable_elsewhere(quorums));
        lack.map_or(Ok(()), |lack| Err(Cause::NoQuorum.because(lack.to_string())))
    }

    /// The problems that leave this member ready.
    pub(crate) fn problems(&self, replica: &Replica) -> Vec<Problem> {
        if !self.is_enabled {
            return Vec::new();
        }
        let found = [
            self.doubt_problem(replica),
            self.correction_problem(replica),
            self.partial_record_problem(replica),
            self.confirmation_problem(replica),
        ];
        found.into_iter().flatten().collect()
    }
}

impl Replica {
    /// Whether another member may have writes older than `age_ms` that have not arrived here. It is
    /// an estimate: a region's follower has no links, and goes by gossip if there is any.
    #[must_use]
    pub fn may_lack_remote_writes(&self, age_ms: u64, wall_ms: u64) -> bool {
        let merging = &self.merging;
        if self.replication.is_leading() {
            let mut links = merging.map().others().map(|peer| merging.link(peer));
            return links.any(|it| !it.is_up || it.lag_ms(wall_ms).is_none_or(|ms| ms > age_ms));
        }
        self.control_plane.live.view().is_some_and(|view| {
            let is_alive = |node| view.liveness.get(node) == Some(&Liveness::Alive);
            view.table.live().any(|(id, member)| {
                RegionId(id.into()) != merging.map().own() && !member.nodes.keys().any(is_alive)
            })
        })
    }
}
