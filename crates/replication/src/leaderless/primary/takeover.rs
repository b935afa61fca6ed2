//! Decides what a replica does with a provisional record that arrives.
//!
//! During an election, a former primary's record that reaches this replica and not the candidate
//! will be void. Applying it would taint its keys here as well as on its writer, and leave the only
//! clean copy on the new primary. So the record waits for the lineage.
//!
//! It cannot wait for ever. If the candidate has failed, the next election may need a response that
//! follows the record on its link.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, RegionId, ShardId, Shards, SortedMap, VersionVector};

use super::lineage::Fate;
use super::{Primaries, PrimaryView};

/// An election that takes longer is repeated under a new claim.
const DELAY_MS: u64 = 2_000;

/// A provisional record whose dependencies are all here.
#[derive(Clone, Copy)]
pub struct Arrival<'a> {
    /// The peer from whose link it comes.
    pub sender: RegionId,
    /// Its dot in any partition.
    pub dot: Dot,
    /// The partitions in which it is merged now.
    pub partitions: Shards,
    /// Its term in a partition, if it is provisional there, and the partitions that share its fate.
    pub term_in: &'a dyn Fn(ShardId) -> Option<(Dot, Shards)>,
}

/// The verdict on a record that need not wait.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Admitted {
    /// The partitions in which it is void. If they share a fate, that is all or none.
    pub void: Shards,
    /// It is valid, and final once it is merged.
    pub is_confirmed: bool,
}

/// The state of the delay, while any partition is contested.
#[derive(Clone, Default)]
pub(super) struct Takeover {
    /// The records that each peer is known to have.
    clocks: SortedMap<RegionId, VersionVector>,
    /// For each open claim, when it first delayed a record.
    since_ms: SortedMap<Dot, u64>,
}

impl Takeover {
    pub(super) fn on_peer_clock(&mut self, peer: RegionId, clock: &VersionVector) {
        self.clocks.entry(peer).or_default().join(clock);
    }

    /// Whether the record `dot` has to wait for the lineage of another node's `claim`.
    fn delays(&mut self, claim: Dot, dot: Dot, now_ms: u64) -> bool {
        // The lineage includes whatever the candidate has.
        if self.clocks.get(&claim.origin.region()).is_some_and(|it| it.covers(dot)) {
            return false;
        }
        let since_ms = *self.since_ms.entry(claim).or_insert(now_ms);
        now_ms.saturating_sub(since_ms) < DELAY_MS && !is_planted(Defect::TakeoverNotAwaited)
    }
}

impl Primaries {
    /// Returns `None` if the record has to wait. `tainted` are this replica's tainted partitions.
    pub fn admit(
        &mut self,
        view: PrimaryView<'_>,
        record: Arrival<'_>,
        tainted: Shards,
    ) -> Option<Admitted> {
        let PrimaryView { members, marks, steady_ms } = view;
        // With up to three replicas, this one and the writer are a majority. A replica in doubt
        // does not count, because it may have forgotten a later claim.
        let mut paired = marks.served().without(marks.doubts());
        if marks.replicas() > 3 && !is_planted(Defect::ArrivalConfirmsAmongFive) {
            paired = Shards::NONE;
        }
        let mut admitted = Admitted { void: Shards::NONE, is_confirmed: true };
        for partition in record.partitions.iter() {
            let Some((term, spans)) = (record.term_in)(partition) else { continue };
            let dot = record.dot.in_shard(partition);
            if self.decisions.contested.has(partition)
                && let Some(claim) = self.claim(partition).copied()
                && term < claim.dot
                && ![members.own(), record.sender].contains(&claim.node)
                && self.takeover.delays(claim.dot, dot, steady_ms)
            {
                return None;
            }
            if self.decisions.lineage(partition).is_some_and(|it| it.fate(dot, term) == Fate::Void)
            {
                admitted.void = admitted.void.with(partition.into());
            }
            // The writer knew no later claim either. This replica would know that claim by now,
            // because the record depends on it.
            let is_open = self.open_term(partition, tainted).is_some_and(|(open, _)| open == term);
            let is_whole = record.partitions.includes(spans.among(marks.served()));
            admitted.is_confirmed &= paired.has(partition) && is_open && is_whole;
        }
        Some(admitted)
    }
}
