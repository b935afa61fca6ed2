//! The primary as the home of majority rules (ADR 88). Regions have no partitions, so they have one
//! primary, and `multi_leader::homes::majority` names its candidate.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Lsn, RegionId, ShardId, Shards};

use super::candidate::{CLAIMANT_SILENT_MS, SILENT_MS};
use super::{Primaries, PrimaryView};
use crate::leaderless::Watermarks;
use crate::multi_leader::homes::{Electorate, Vote, Voter};

const ALL_KEYS: ShardId = ShardId(0);

impl Primaries {
    /// Makes `candidate` the only one, or leaves the choice to the usual rule. A primary that names
    /// another region takes no more commands, but its term lasts until that region's claim.
    pub fn set_candidate(&mut self, view: PrimaryView<'_>, candidate: Option<RegionId>) {
        self.voted = candidate;
        self.update_active(view);
    }

    /// Stops or resumes the commands of this home, without ending its term. While they are stopped,
    /// returns whether a majority has yet to confirm those up to the local record `written`.
    pub fn suspend(
        &mut self,
        view: PrimaryView<'_>,
        is_suspended: bool,
        written: Lsn,
    ) -> Option<bool> {
        let is_home = self.voted == Some(view.members.own()) && self.terms.contains_key(&ALL_KEYS);
        self.suspended_after =
            self.suspended_after.or(Some(written)).filter(|_| is_suspended && is_home);
        self.update_active(view);
        self.suspended_after.map(|it| self.agreed(view.marks, Shards::COMMON) < it)
    }

    /// Whether a majority rule exists.
    #[must_use]
    pub fn has_majority_home(&self) -> bool {
        self.voted.is_some()
    }

    /// Whether a region has missed its heartbeats. One that `was_silent` stays so until its next
    /// message, even if it has lost its claim, and with it the shorter limit.
    #[must_use]
    pub fn is_silent(&self, region: RegionId, was_silent: bool, steady_ms: u64) -> bool {
        let is_strict = was_silent || self.is_watched_closely(region);
        let limit_ms = if is_strict { CLAIMANT_SILENT_MS } else { SILENT_MS };
        self.peers.get(&region).is_none_or(|it| steady_ms.saturating_sub(it.at_ms) >= limit_ms)
    }

    /// The input of a vote. A region whose link has closed stays alive until it is silent, which
    /// leaves time for a failover within it.
    #[must_use]
    pub fn electorate(
        &self,
        PrimaryView { members, marks, .. }: PrimaryView<'_>,
        is_silent: impl Fn(RegionId) -> bool,
        vote_of: impl Fn(RegionId) -> Option<Vote>,
    ) -> Electorate {
        let own = members.own();
        let voter = |id: RegionId| {
            let vote = vote_of(id);
            if id == own {
                let is_in_doubt = !marks.doubts().is_empty();
                let (is_stalled, is_tainted) = (self.is_stalled, self.is_tainted());
                return Some(Voter {
                    id,
                    is_alive: true,
                    is_stalled,
                    is_in_doubt,
                    is_tainted,
                    vote,
                });
            }
            let peer = marks.peer(id).filter(|it| it.is_counted())?;
            Some(Voter {
                id,
                is_alive: !is_silent(id),
                is_stalled: marks.is_stalled(id),
                is_in_doubt: !peer.doubts.get().is_empty(),
                is_tainted: self.peers.get(&id).is_some_and(|it| !it.vote.tainted.is_empty()),
                vote,
            })
        };
        Electorate {
            own,
            voters: members.all().filter_map(voter).collect(),
            claimant: self.claim(ALL_KEYS).map(|it| it.node),
            has_term: self.terms.contains_key(&ALL_KEYS),
        }
    }

    /// The claim of this primary, if `peer` and it are a majority, and that peer is expected to
    /// [confirm](Primaries::confirms) the claim. Neither counts while it is in doubt.
    #[must_use]
    pub fn claim_for(&self, marks: &Watermarks, peer: RegionId) -> Option<Dot> {
        let is_intact = marks.peer(peer)?.doubts.get().is_empty();
        let agrees = self.peers.get(&peer)?.vote == self.vote() && !self.is_tainted();
        let claim = self.claim(ALL_KEYS).filter(|_| self.terms.contains_key(&ALL_KEYS))?;
        (is_half_of_pair(marks) && is_intact && agrees).then_some(claim.dot)
    }

    /// Whether the records that this replica has merged so far from the primary with this claim
    /// are final, once its own log has committed them.
    ///
    /// That primary and this replica are a majority, and both had the records before they knew a
    /// later claim. Any successor needs one of them, so its lineage has the records. For the same
    /// reason no later term had begun when the primary ran a command that wrote nothing.
    #[must_use]
    pub fn confirms(&self, marks: &Watermarks, claim: Dot, tainted: Shards) -> bool {
        let is_open = self.open_term(ALL_KEYS, tainted).is_some_and(|(term, _)| term == claim);
        (is_half_of_pair(marks) && is_open) || is_planted(Defect::DeposedHomeConfirmed)
    }
}

fn is_half_of_pair(marks: &Watermarks) -> bool {
    marks.replicas() <= 3 && marks.doubts().is_empty()
}
