//! Phase 2: decides when a provisional write is final, and which ones have tainted their keys.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Dot, Lsn, RegionId, ShardId, Shards, VersionVector};
use trefoil_store::crdt::{KeyName, Part, WriteList};

use super::election::UNDECIDED_MS;
use super::{Primaries, PrimaryView, Term};
use crate::leaderless::watermarks::{PeerMarks, Reached};
use crate::leaderless::{Watermarks, majority};

/// What a replica has, while it merges nothing.
#[derive(Clone, Copy)]
pub struct LocalRecords<'l> {
    /// Its version vector.
    pub clock: &'l VersionVector,
    /// The partitions whose records it merges.
    pub partitions: Shards,
    /// The end of its log. It was read after `clock`.
    pub end: Lsn,
}

impl LocalRecords<'_> {
    fn has_all_of(&self, part: Part) -> bool {
        part.dot.and_in(part.spans.among(self.partitions)).all(|dot| self.clock.covers(dot))
    }

    /// Whether the writer of `dot` has restarted since.
    fn has_successor_of(&self, dot: Dot) -> bool {
        let mut ends = self.clock.ends().filter(|end| end.origin.region() == dot.origin.region());
        ends.any(|end| end.origin.epoch() > dot.origin.epoch())
    }
}

/// The oldest record of which this replica has only a part, and when that was first seen.
///
/// The log delivers whole records. Parts come from a state transfer, which brings one stripe at a
/// time, and from logs that were written below feature level 6.
#[derive(Clone, Copy)]
pub(super) struct Partial {
    lsn: Lsn,
    writer: RegionId,
    since_ms: u64,
}

impl Primaries {
    /// [`Primaries::agreed`] during a term. `None` once the term is over: the outcome of its
    /// waiting commands is then unknown.
    #[must_use]
    pub fn confirmed(&self, marks: &Watermarks, term: Term) -> Option<Lsn> {
        self.is_current(term).then(|| self.agreed(marks, term.shards))
    }

    /// The LSN that a majority has acknowledged without knowing a later claim than this node.
    ///
    /// A peer does not count where it has a tainted key. It has logged the records, but applied
    /// them to a wrong state, so it is no second copy of their result.
    #[must_use]
    pub fn agreed(&self, marks: &Watermarks, partitions: Shards) -> Lsn {
        let acknowledged = |peer: &PeerMarks| {
            let Some(last) = self.peers.get(&peer.id) else { return Reached::default() };
            let knows_other_claims =
                last.vote.digest != self.decisions.digest && !is_planted(Defect::LaterClaimIgnored);
            if knows_other_claims
                || (is_planted(Defect::TaintBlocksAll) && !last.vote.tainted.is_empty())
            {
                return Reached::default();
            }
            peer.acknowledged().except(last.vote.tainted)
        };
        Lsn(marks.intact_value(majority(marks.replicas()), partitions, acknowledged))
    }

    /// The term in which a partition's records can be confirmed, with the position of its lineage.
    /// There is none during an election, because this replica has promised the candidate that.
    pub(super) fn open_term(&self, partition: ShardId, tainted: Shards) -> Option<(Dot, Lsn)> {
        if self.decisions.contested.with(tainted).has(partition) {
            return None;
        }
        self.decisions.lineages.get(&partition).map(|(lineage, lsn)| (lineage.term, *lsn))
    }

    /// Whether this core's messages name tainted partitions.
    #[must_use]
    pub fn is_tainted(&self) -> bool {
        !self.tainted.is_empty()
    }

    /// Takes the writes that a majority has confirmed off the list. Returns whether there were any.
    pub fn confirm(&mut self, marks: &Watermarks, list: &mut WriteList) -> bool {
        self.tainted = list.tainted();
        let mut has_confirmed = false;
        for partition in list.unconfirmed().iter() {
            let Some((_, lineage_lsn)) = self.open_term(partition, self.tainted) else { continue };
            let agreed = self.agreed(marks, partition.into());
            // As in Raft, a majority for an earlier term's record is not enough. Another lineage,
            // which voids the record, may exist elsewhere, and a later primary would build on that
            // one unless it finds this one.
            if agreed >= lineage_lsn || is_planted(Defect::ConfirmsWithoutLineage) {
                has_confirmed |= list.confirm(partition, agreed);
            }
        }
        has_confirmed
    }

    /// The position that a majority must acknowledge to confirm all writes of a partition.
    #[must_use]
    pub fn awaited(&self, partition: ShardId, list: &WriteList) -> Lsn {
        let writes = list.ends(partition).into_iter().flatten();
        let positions =
            writes.map(|it| it.needs.unwrap_or(it.part.lsn)).chain(list.first(partition));
        let lineage_lsn = self.decisions.lineages.get(&partition).map(|(_, lsn)| *lsn);
        positions.chain(lineage_lsn).max().unwrap_or_default()
    }

    /// Applies a partition's lineage to its writes.
    pub(super) fn judge(&self, partition: ShardId, list: &mut WriteList) {
        let lineage = self.decisions.lineage(partition);
        list.judge(partition, lineage.map(|it| it.term), |write| {
            write.is_tainted = lineage.is_some_and(|it| it.taints(write));
        });
    }

    /// Judges the writes that were listed without a verdict.
    pub fn judge_suspects(&mut self, list: &mut WriteList) {
        for partition in list.suspect().iter() {
            self.judge(partition, list);
        }
        self.tainted = list.tainted();
    }

    /// Notes the partial records that have become whole. Returns the keys of those that never will,
    /// and now stand in part.
    pub fn review_partial(
        &mut self,
        view: PrimaryView<'_>,
        local: LocalRecords<'_>,
        list: &mut WriteList,
    ) -> Vec<KeyName> {
        let is_overdue = self.is_partial_overdue(view.steady_ms);
        // The rest of a record is lost if its writer was removed, or has restarted without it.
        // Voiding the part would not help: it is in the version vector, so every replica that
        // catches up with this one applies it, and no clean copy is left.
        let is_lost = |dot: Dot| {
            let has_left = view.members.is_gone(dot.origin.region()) || local.has_successor_of(dot);
            is_overdue && has_left && local.clock.covers(dot)
        };
        let mut lost = Vec::new();
        let mut oldest: Option<Part> = None;
        // A tainted partition confirms nothing, so its review can wait for its last correction.
        for partition in list.partial().without(list.tainted()).iter() {
            list.judge(partition, list.term(partition), |write| {
                if write.needs.is_some() {
                    return;
                }
                if local.has_all_of(write.part) {
                    // A peer that acknowledges the log up to here has the other parts too.
                    write.needs = Some(local.end);
                } else if is_lost(write.part.dot) {
                    write.needs = Some(local.end);
                    lost.push(write.key.clone());
                } else if oldest.is_none_or(|it| write.part.lsn < it.lsn) {
                    oldest = Some(write.part);
                }
            });
        }
        if self.partial.map(|it| it.lsn) != oldest.map(|it| it.lsn) {
            self.partial = oldest.map(|Part { lsn, dot, .. }| Partial {
                lsn,
                writer: dot.origin.region(),
                since_ms: view.steady_ms,
            });
        }
        lost
    }

    pub(super) fn is_partial_overdue(&self, steady_ms: u64) -> bool {
        self.partial.is_some_and(|it| steady_ms >= it.since_ms.saturating_add(UNDECIDED_MS))
    }

    /// The writer of the oldest record that has long been partial here.
    #[must_use]
    pub fn awaited_writer(&self, steady_ms: u64) -> Option<RegionId> {
        if self.is_partial_overdue(steady_ms) { self.partial.map(|it| it.writer) } else { None }
    }

    /// Whether this replica has long been unable to begin a term, so that others should.
    #[must_use]
    pub fn is_blocked(&self, steady_ms: u64) -> bool {
        self.correction.is_slow() || self.is_partial_overdue(steady_ms)
    }

    /// Whether no further record may become causally stable.
    ///
    /// A lineage says nothing about stable records, so their fate must be the same everywhere and
    /// final. It is not while a key is tainted, nor while a record was skipped under a lineage that
    /// no majority has yet.
    #[must_use]
    pub fn holds_back_stability(list: &WriteList) -> bool {
        let has_skipped = list.writes(Shards::ALL).any(|it| !it.part.is_applied);
        !list.tainted().is_empty() || (has_skipped && !is_planted(Defect::SkippedRecordSettles))
    }

    /// Takes the writes off the list that are causally `stable`, or not in the `stored` partitions.
    pub fn forget_stable(&mut self, stable: &VersionVector, stored: Shards, list: &mut WriteList) {
        let suspect = list.suspect();
        list.forget(|write| {
            let partition = write.part.dot.origin.shard();
            let is_clean = !write.is_tainted && !suspect.has(partition);
            !stored.has(partition) || (is_clean && stable.covers(write.part.dot))
        });
        if list.partial().is_empty() {
            self.partial = None;
        }
    }
}
