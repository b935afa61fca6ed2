//! Casts this region's vote for the home of the majority rules, and starts its elections (ADR 88).

use std::sync::Arc;

use trefoil_clock::{Dot, Epoch, RegionId, ShardId, Shards};
use trefoil_replication::leaderless::{PrimaryAction, QUORUM};
use trefoil_replication::multi_leader::homes::{HomeTable, Vote};
use trefoil_store::catalog::Change;

use crate::merging::homes::{Stored, intact_change};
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
        let mut electorate =
            core.primaries.electorate(view, |it| silent.contains(&it), |it| stored.vote(it));
        for voter in &mut electorate.voters {
            voter.is_stalled |= stored.evacuations.contains_key(&voter.id);
        }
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

    /// Whether the regions no longer wait for `region` to elect a home. Their votes may follow its
    /// last records, so those have to be relayed.
    pub(super) fn is_passed_over(&self, replica: &Replica, region: RegionId) -> bool {
        let is_unreachable = |table: Arc<HomeTable>| {
            table.directory().leaders.get(&region).is_some_and(|it| !it.is_reachable)
        };
        let has_majority_home = self.quorum_core().primaries.has_majority_home();
        has_majority_home && replica.home_table().is_some_and(is_unreachable)
    }

    /// Stops a majority home's commands before a planned failover, or lets them run again. Returns
    /// whether any reply still waits for another region.
    pub(crate) fn suspend_majority_home(&self, replica: &Replica, is_suspended: bool) -> bool {
        if !self.is_enabled {
            return false;
        }
        let (view, written) = (self.primary_view(replica), replica.keyspace.written());
        let is_confirming =
            self.quorum_core().primaries.suspend(view, is_suspended, written.of(ShardId(0)));
        replica.resume_reads();
        // A worker may have finished its turn since the suspension began.
        is_confirming.is_some_and(|it| it || !replica.provisional().unconfirmed().is_empty())
    }

    /// The change that notes that this leader has all that its region has acknowledged, if that is
    /// due. A successor that has all commits since then is not in doubt either.
    pub(super) fn intact_change(&self, replica: &Replica, stored: &Stored) -> Option<Change> {
        let (own, epoch) = (self.map().own(), replica.replication.epoch());
        stored.preferred(self.map())?;
        let is_due = self.quorum.doubts().is_empty() && stored.intact_in(own) != Some(epoch);
        is_due.then(|| intact_change(own, epoch))
    }

    /// The last epoch whose leader has logged that.
    pub(crate) fn last_intact_epoch(&self, replica: &Replica) -> Option<Epoch> {
        Stored::read(replica.keyspace.catalog()).intact_in(self.map().own())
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
