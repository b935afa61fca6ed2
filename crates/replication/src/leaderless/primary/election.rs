//! Phase 1: a candidate claims partitions, catches up with a majority, and begins its term.

use std::sync::Arc;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, RegionId, ShardId, Shards, SortedMap, VersionVector};
use trefoil_store::crdt::WriteList;

use super::catalog::{Entry, lineage_entry};
use super::lineage::Lineage;
use super::{Primaries, PrimaryAction, PrimaryView};
use crate::leaderless::watermarks::{PeerMarks, Reached};
use crate::leaderless::{Watermarks, majority};
use crate::multi_leader::SKEW_MS_MAX;

/// A candidate gives the previous primary this long to reconnect, or to finish its commands.
const GRACE_MS: u64 = 300;
/// A node waits this long for another's election to end, or for the rest of a record.
pub(super) const UNDECIDED_MS: u64 = 1_500;

#[derive(Clone)]
pub(super) enum Election {
    /// Like Raft's pre-vote: a stale or isolated node must not depose a working primary.
    Probing { barrier: u64, until_ms: u64 },
    /// Waiting for a majority to acknowledge the claim.
    Claimed { lsn: Lsn },
    /// From `from_ms` on, each peer that has the claim gets a barrier.
    CatchingUp { lsn: Lsn, from_ms: u64, barriers: SortedMap<RegionId, u64> },
    /// A majority has answered those barriers.
    Won,
}

impl Primaries {
    /// Whether an election is running. Barriers then go to all peers.
    #[must_use]
    pub fn is_electing(&self) -> bool {
        !self.elections.is_empty()
    }

    /// Takes the measured lead of a peer's clock, which is negative if it is behind.
    pub fn on_clock_lead(&mut self, peer: RegionId, lead_ms: i64) {
        self.clock_leads_ms.insert(peer, u64::try_from(lead_ms).unwrap_or(0).min(SKEW_MS_MAX));
    }

    /// How long this node's clock needs to reach the time that an earlier primary's shows now. If
    /// a term began sooner, a key that had expired for that primary could reappear.
    fn clock_lag_ms(&self, marks: &Watermarks) -> u64 {
        if is_planted(Defect::ClockLeadIgnored) {
            return 0;
        }
        let leads = marks.peers().filter_map(|peer| self.clock_leads_ms.get(&peer.id).copied());
        leads.max().unwrap_or(0)
    }

    /// The partitions that are won together with `partitions`, in one claim and one lineage record.
    fn elected_with(&self, view: PrimaryView<'_>, partitions: Shards) -> Shards {
        if view.members.copies().is_some() && self.share_a_primary(view) {
            return view.members.data_partitions();
        }
        partitions
    }

    fn is_candidate(&self, view: PrimaryView<'_>, partition: ShardId) -> bool {
        self.candidate(view, partition) == Some(view.members.own())
    }

    pub(super) fn start_elections(
        &mut self,
        view: PrimaryView<'_>,
        partitions: Shards,
        out: &mut Vec<PrimaryAction>,
    ) {
        for partition in self.elected_with(view, partitions).iter() {
            if self.terms.contains_key(&partition)
                || self.elections.contains_key(&partition)
                || !self.is_candidate(view, partition)
            {
                continue;
            }
            let mut until_ms = view.steady_ms;
            if let Some(claimant) = self.claim(partition).map(|claim| claim.node) {
                // This node may not have reached the claimant since its own start.
                self.clock_leads_ms.entry(claimant).or_insert(SKEW_MS_MAX);
                until_ms = until_ms.saturating_add(GRACE_MS);
            }
            let barrier = request_barrier(view.marks, partition, out);
            self.elections.insert(partition, Election::Probing { barrier, until_ms });
        }
    }

    /// Starts elections where provisional records cannot be confirmed without a new term, because
    /// an election was abandoned or a record has stayed partial. Replies wait for those records, so
    /// the candidate does not wait for a command. Returns whether it has started any.
    pub fn on_undecided(
        &mut self,
        view: PrimaryView<'_>,
        list: &WriteList,
        out: &mut Vec<PrimaryAction>,
    ) -> bool {
        let mut undecided = self.decisions.contested;
        if self.is_partial_overdue(view.steady_ms) {
            undecided = undecided.with(list.partial());
        }
        if undecided.is_empty() {
            self.undecided_since = None;
            return false;
        }
        // Each new claim gets the full time.
        let digest = self.decisions.digest;
        self.undecided_since.take_if(|(of, _)| *of != digest);
        let (_, since_ms) = *self.undecided_since.get_or_insert((digest, view.steady_ms));
        let own: Shards = undecided.iter().filter(|it| self.is_candidate(view, *it)).collect();
        if own.is_empty() || self.is_electing() || view.steady_ms < since_ms + UNDECIDED_MS {
            return false;
        }
        self.step_down(self.elected_with(view, own));
        self.start_elections(view, own, out);
        true
    }

    /// This node's claims were logged at `lsn`.
    pub fn on_claimed(&mut self, partitions: Shards, lsn: Lsn) {
        for partition in partitions.iter() {
            assert!(
                self.claim(partition).is_some() && !self.terms.contains_key(&partition),
                "a claim is adopted, and ends the previous term, before its election"
            );
            self.elections.insert(partition, Election::Claimed { lsn });
        }
    }

    /// Advances the elections. Called periodically, and after each message during an election.
    pub fn on_timeout(
        &mut self,
        view: PrimaryView<'_>,
        list: &WriteList,
        out: &mut Vec<PrimaryAction>,
    ) {
        let mut probing = Shards::NONE;
        let mut probed = Shards::NONE;
        let mut won = Shards::NONE;
        for (partition, mut election) in std::mem::take(&mut self.elections) {
            if !self.is_candidate(view, partition) {
                out.push(PrimaryAction::Resume);
                continue;
            }
            self.advance(view, partition, &mut election, out);
            match election {
                Election::Probing { barrier, until_ms } => {
                    probing = probing.with(partition.into());
                    let answered =
                        view.marks.answered(majority(view.marks.replicas()), partition.into());
                    if view.steady_ms >= until_ms && answered >= barrier {
                        probed = probed.with(partition.into());
                    }
                }
                Election::Won => won = won.with(partition.into()),
                Election::Claimed { .. } | Election::CatchingUp { .. } => {}
            }
            self.elections.insert(partition, election);
        }
        if !probed.is_empty() && probed.includes(self.elected_with(view, probed).among(probing)) {
            out.push(PrimaryAction::Claim(probed));
        }
        let electing: Shards = self.elections.keys().copied().collect();
        if !won.is_empty()
            && won.includes(self.elected_with(view, won).among(electing))
            && may_begin(list, won)
        {
            out.push(PrimaryAction::Begin(won));
        }
        self.update_active(view);
    }

    /// Advances an election whose claim is logged.
    fn advance(
        &self,
        view: PrimaryView<'_>,
        partition: ShardId,
        election: &mut Election,
        out: &mut Vec<PrimaryAction>,
    ) {
        let PrimaryView { marks, steady_ms, .. } = view;
        let size = majority(marks.replicas());
        if let Election::Claimed { lsn } = *election
            && marks.held(size, partition.into()) >= lsn
        {
            let from_ms = steady_ms.saturating_add(self.clock_lag_ms(marks));
            *election = Election::CatchingUp { lsn, from_ms, barriers: SortedMap::new() };
        }
        let Election::CatchingUp { lsn, from_ms, barriers } = election else { return };
        if steady_ms < *from_ms {
            return;
        }
        // A peer is asked only once it has the claim. An earlier response could be followed by its
        // acknowledgement of one more record, which the old primary would count.
        for peer in marks.peers().filter(|peer| peer.held(partition) >= Some(lsn.0)) {
            barriers.entry(peer.id).or_insert_with(|| request_barrier(marks, partition, out));
        }
        // A tainted peer first takes the keys from here. Otherwise this lineage could taint them on
        // the previous primary too, and leave the only clean copy on this node.
        let counts = |peer: RegionId| {
            let is_tainted = self.peers.get(&peer).is_some_and(|it| it.vote.tainted.has(partition));
            let has_answered = barriers.get(&peer).is_some_and(|it| marks.answered_by(peer) >= *it);
            has_answered && (!is_tainted || is_planted(Defect::TaintedPeerElects))
        };
        let answers = |peer: &PeerMarks| Reached::everywhere(counts(peer.id).into());
        if marks.intact_responses(size, partition.into(), answers) > 0
            || is_planted(Defect::BeginsWithoutCatchingUp)
        {
            *election = Election::Won;
        }
    }

    /// The entries with which this node's terms begin. They end the earlier terms at `clock`, which
    /// must cover all that the local log has before them.
    #[must_use]
    pub fn lineages(
        &self,
        partitions: Shards,
        clock: &VersionVector,
        stable: &VersionVector,
    ) -> Vec<Entry> {
        let entry = |partition: ShardId| {
            let term = self.claim(partition).expect("a winner has a claim").dot;
            let end = clock.within(partition.into());
            let stable = stable.within(partition.into());
            let lineage = Lineage::new(self.decisions.lineage(partition), term, &end, &stable);
            lineage_entry(partition, &lineage)
        };
        partitions.iter().map(entry).collect()
    }

    /// The start of this node's terms in `partitions` was logged.
    pub fn on_begun(&mut self, view: PrimaryView<'_>, partitions: Shards) {
        for partition in partitions.iter() {
            let Some(Election::Won) = self.elections.remove(&partition) else { continue };
            let claim = *self.claim(partition).expect("a winner has a claim");
            assert_eq!(claim.node, view.members.own(), "only the newest claimant begins a term");
            self.terms_begun += 1;
            self.terms.insert(partition, self.terms_begun);
            Arc::make_mut(&mut self.won).insert(partition, claim.dot);
        }
        self.update_active(view);
    }

    pub(super) fn update_active(&mut self, view: PrimaryView<'_>) {
        let is_own = |partition: &ShardId| self.is_candidate(view, *partition);
        self.set_active(self.terms.keys().copied().filter(is_own).collect());
    }
}

/// Whether this replica's state of `partitions` is one on which a term can build.
///
/// With a tainted key it is not. The new lineage could also taint that key on the replica that has
/// the last clean copy.
///
/// Half of a record is no such state either. Keeping it would apply half a script. Voiding it would
/// taint this replica, perhaps along with all others. So a replica that lacks the record takes over
/// instead, or the partitions wait for the rest.
fn may_begin(list: &WriteList, partitions: Shards) -> bool {
    let is_clean = list.tainted().among(partitions).is_empty();
    let is_whole = list.partial().among(partitions).is_empty();
    (is_clean || is_planted(Defect::BeginsWhileTainted))
        && (is_whole || is_planted(Defect::BeginsOnHalfRecord))
}

fn request_barrier(marks: &Watermarks, partition: ShardId, out: &mut Vec<PrimaryAction>) -> u64 {
    out.push(PrimaryAction::Send);
    marks.barriers.request(majority(marks.replicas()) as u8, partition.into()).0
}
