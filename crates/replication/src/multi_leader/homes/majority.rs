//! Chooses the region that serves the keys of all majority rules (ADR 88).
//!
//! That region is the primary of `leaderless::primary`, whose terms make it safe. This module only
//! names the candidate. Each region's leader logs a [`Vote`], by which its followers and proxies
//! route, and a region starts an election once a majority votes for it.

use serde::{Deserialize, Serialize};
use trefoil_clock::{RegionId, SortedMap};

/// The preferred region takes its keys back once it has been ready for this long, so that a link
/// that comes and goes does not keep moving them.
const READY_MS: u64 = 3_000;

/// Where one region sends the commands of majority rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vote {
    /// The primary, or the region that should become it.
    pub region: RegionId,
    /// It has begun its term, and reaches a majority.
    pub is_serving: bool,
}

/// What a leader knows about a region, which may be its own.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// Its id.
    pub id: RegionId,
    /// It has sent a message recently.
    pub is_alive: bool,
    /// It should run no writes: it is drained or evacuated, lacks a disk, or is far behind.
    pub is_stalled: bool,
    /// It may have lost records that it had acknowledged.
    pub is_in_doubt: bool,
    /// It has yet to undo a deposed primary's writes.
    pub is_tainted: bool,
    /// Its last vote that has arrived.
    pub vote: Option<Vote>,
}

impl Voter {
    fn is_fit(&self) -> bool {
        self.is_alive && !self.is_stalled
    }

    fn is_ready(&self) -> bool {
        self.is_fit() && !self.is_in_doubt && !self.is_tainted
    }
}

/// The state of the primaries' protocol at one moment.
pub struct Electorate {
    /// This region.
    pub own: RegionId,
    /// All regions that count in a majority, by ascending id.
    pub voters: Vec<Voter>,
    /// The region with the newest claim.
    pub claimant: Option<RegionId>,
    /// This region's term has begun, and has not ended.
    pub has_term: bool,
}

impl Electorate {
    fn voter(&self, id: RegionId) -> Option<&Voter> {
        self.voters.iter().find(|it| it.id == id)
    }

    fn alive(&self) -> impl Iterator<Item = &Voter> {
        self.voters.iter().filter(|it| it.is_alive)
    }

    fn is_majority(&self, counts: impl Fn(&Voter) -> bool) -> bool {
        2 * self.alive().filter(|it| counts(it)).count() > self.voters.len()
    }

    /// Whether this region reaches enough others to confirm a record.
    fn has_quorum(&self) -> bool {
        self.is_majority(|it| !it.is_in_doubt) || self.alive().count() == self.voters.len()
    }

    /// Whether this region may start an election. Like Raft's pre-vote, this keeps a region that
    /// has lost only its own link from deposing a primary that the others still reach.
    #[must_use]
    pub fn supports_own_region(&self) -> bool {
        let supports = |voter: &Voter| voter.vote.is_some_and(|it| it.region == self.own);
        self.voter(self.own).is_some_and(supports) && self.is_majority(supports)
    }
}

/// A leader's memory between two votes.
#[derive(Default, Debug)]
pub struct Ballot {
    /// When each region was last seen not to be ready, on the monotonic clock.
    unready_ms: SortedMap<RegionId, u64>,
}

impl Ballot {
    /// This region's vote now.
    pub fn vote(&mut self, electorate: &Electorate, preferred: RegionId, now_ms: u64) -> Vote {
        for voter in electorate.voters.iter().filter(|it| !it.is_ready()) {
            self.unready_ms.insert(voter.id, now_ms);
        }
        let region = self.candidate(electorate, preferred, now_ms);
        let is_serving = if region == electorate.own {
            electorate.has_term && electorate.has_quorum()
        } else {
            let serves = Some(Vote { region, is_serving: true });
            electorate.claimant == Some(region)
                && electorate.voter(region).is_some_and(|it| it.vote == serves)
        };
        Vote { region, is_serving }
    }

    fn candidate(&self, electorate: &Electorate, preferred: RegionId, now_ms: u64) -> RegionId {
        let fit = |id: RegionId| electorate.voter(id).filter(|it| it.is_fit());
        match electorate.claimant.and_then(fit) {
            // Only the primary itself hands over, and it stops first. Its commands in flight are
            // therefore confirmed before its successor's claim arrives.
            Some(claimant) if claimant.id == electorate.own => {
                let is_steady =
                    self.unready_ms.get(&preferred).is_none_or(|it| now_ms >= it + READY_MS);
                if is_steady && fit(preferred).is_some() { preferred } else { claimant.id }
            }
            Some(claimant) => claimant.vote.and_then(|it| fit(it.region)).unwrap_or(claimant).id,
            None => {
                let first_fit = || electorate.voters.iter().find(|it| it.is_fit());
                let claimant = || electorate.alive().find(|it| Some(it.id) == electorate.claimant);
                let best = fit(preferred).or_else(first_fit).or_else(claimant);
                best.or_else(|| electorate.alive().next()).map_or(electorate.own, |it| it.id)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: RegionId = RegionId(0);
    const EU: RegionId = RegionId(1);
    const AP: RegionId = RegionId(2);

    /// As `own` sees three healthy regions, of which `primary` serves.
    fn led_by(primary: RegionId, own: RegionId) -> Electorate {
        let voter = |id| Voter {
            id,
            is_alive: true,
            is_stalled: false,
            is_in_doubt: false,
            is_tainted: false,
            vote: Some(Vote { region: primary, is_serving: true }),
        };
        let voters = [US, EU, AP].map(voter).into();
        Electorate { own, voters, claimant: Some(primary), has_term: own == primary }
    }

    fn pending(region: RegionId) -> Vote {
        Vote { region, is_serving: false }
    }

    #[test]
    fn one_broken_link_starts_no_election_and_a_majority_does() {
        let mut view = led_by(US, EU);
        view.voters[0].is_alive = false;
        assert_eq!(Ballot::default().vote(&view, US, 0), pending(EU));
        view.voters[1].vote = Some(pending(EU));
        assert!(!view.supports_own_region());
        view.voters[2].vote = Some(pending(EU));
        assert!(view.supports_own_region());
    }

    #[test]
    fn a_primary_serves_only_while_it_reaches_an_intact_majority() {
        let mut view = led_by(US, US);
        view.voters[1].is_alive = false;
        assert!(Ballot::default().vote(&view, US, 0).is_serving);
        view.voters[2].is_in_doubt = true;
        assert_eq!(Ballot::default().vote(&view, US, 0), pending(US));
        view.voters[1].is_alive = true;
        assert!(Ballot::default().vote(&view, US, 0).is_serving);
    }

    #[test]
    fn the_preferred_region_gets_its_keys_back_from_the_primary_once_it_is_steady() {
        let (mut ballot, mut view) = (Ballot::default(), led_by(EU, EU));
        view.voters[0].is_tainted = true;
        assert_eq!(ballot.vote(&view, US, 100).region, EU);
        view.voters[0].is_tainted = false;
        assert_eq!(ballot.vote(&view, US, 99 + READY_MS).region, EU);
        assert_eq!(ballot.vote(&view, US, 100 + READY_MS), pending(US));
        for own in [US, AP] {
            let mut view = led_by(EU, own);
            assert_eq!(Ballot::default().vote(&view, US, 0), Vote { region: EU, is_serving: true });
            view.voters[1].vote = Some(pending(US));
            assert_eq!(Ballot::default().vote(&view, US, 0), pending(US));
        }
    }

    #[test]
    fn a_stalled_primary_is_the_last_resort() {
        let mut view = led_by(EU, EU);
        view.voters[1].is_stalled = true;
        assert_eq!(Ballot::default().vote(&view, EU, 0).region, US);
        view.voters.iter_mut().for_each(|it| it.is_stalled = true);
        assert_eq!(Ballot::default().vote(&view, US, 0).region, EU);
    }
}
