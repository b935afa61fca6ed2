//! Casts this region's vote for the home of the majority rules, and starts its elections (ADR 88).

use trefoil_clock::{Dot, RegionId, Shards};
use trefoil_replication::leaderless::{PrimaryAction, QUORUM};
use trefoil_replication::multi_leader::homes::Vote;

use crate::merging::homes::Stored;
use crate::merging::state::{HomeProgress, Merging};
use crate::replica::Replica;

impl Merging {
    /// Acts on the vote that this region has logged. Returns another if that should replace it.
    pub(super) fn next_vote(&self, replica: &Replica, progress: &mut HomeProgress) -> Option<Vote> {
        let HomeProgress { stored, ballot, .. } = progress;
        let view = self.primary_view(replica);
        let Some(preferred) = stored.preferred(self.map()) else {
            self.quorum_core().primaries.set_candidate(view, None);
            return None;
        };
        self.require_acks(QUORUM);
        let silent = self.silent_regions(replica, stored);
        let logged = stored.vote(self.map().own());
        let mut actions = Vec::new();
        let mut core = self.quorum_core();
        core.primaries.set_candidate(view, logged.map(|it| it.region));
        let electorate =
            core.primaries.electorate(view, |it| silent.contains(&it), |it| stored.vote(it));
        let vote = ballot.vote(&electorate, preferred, view.steady_ms);
        if logged == Some(vote) && electorate.supports_own_region() {
            core.primaries.on_command(view, Shards::COMMON, &mut actions);
        }
        drop(core);
        if actions.contains(&PrimaryAction::Send) {
            replica.host.wake_peers();
        }
        (logged != Some(vote)).then_some(vote)
    }

    /// The regions that have missed their heartbeats, if there is a majority rule. Commands cannot
    /// wait for the timeout of their links.
    pub(super) fn silent_regions(&self, replica: &Replica, stored: &Stored) -> Vec<RegionId> {
        if stored.preferred(self.map()).is_none() {
            return Vec::new();
        }
        let now_ms = replica.control_plane.lease.now_ms();
        let leaders = stored.leaders(self.map());
        let core = self.quorum_core();
        let is_silent = |region: &RegionId| {
            let was_silent = leaders.get(region).is_some_and(|it| !it.is_reachable);
            core.primaries.is_silent(*region, was_silent, now_ms)
        };
        self.map().others().filter(is_silent).collect()
    }

    /// The claim that `region` has to confirm, if it and this primary are a majority.
    #[must_use]
    pub fn claim_for(&self, region: RegionId) -> Option<Dot> {
        self.quorum_core().primaries.claim_for(&self.quorum, region)
    }

    /// Whether this leader confirms what it has merged from the primary with this claim.
    #[must_use]
    pub fn confirms(&self, replica: &Replica, claim: Dot) -> bool {
        let tainted = replica.provisional().tainted();
        replica.replication.is_leading()
            && self.quorum_core().primaries.confirms(&self.quorum, claim, tainted)
    }
}
