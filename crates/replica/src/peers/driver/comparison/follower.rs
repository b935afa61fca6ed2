//! The follower's side of the comparison: it hashes its data at a mark, and replies.

use trefoil_clock::Lsn;
use trefoil_log::Disk;
use trefoil_replication::single_leader::{FollowerState, LinkId};
use trefoil_store::sample::{HASH_VERSION, Hashing, PARTS, Sample};
use trefoil_wire::peer::{Mark, MarkOutcome, MarkReply, Message};

use super::SLICE_BYTES;
use crate::peers::driver::{Part, Peers};
use crate::single_leader::apply_queue::sampling::Stops;

/// How often a follower that is making progress says so.
const PROGRESS_MS: u64 = 1_000;

/// A mark that has no final reply yet.
pub(super) struct Marked {
    id: u64,
    /// `None` until the applier has reached the mark's last record.
    sample: Option<Sample>,
    /// When progress was last reported, and the applied position at the last check.
    reported_ms: u64,
    applied: Lsn,
}

/// The mark's stops. `None` if they are invalid, or one is before the record `earliest`.
fn stops_of(mark: &Mark, mut earliest: Lsn) -> Option<Stops> {
    let mut first = mark.first;
    let stop = |&(count, lsn): &(u16, Lsn)| {
        let end = first.checked_add(count).filter(|end| (first + 1..=PARTS).contains(end))?;
        let is_in_order = std::mem::replace(&mut earliest, lsn) <= lsn;
        is_in_order.then_some((lsn, std::mem::replace(&mut first, end)..end))
    };
    let is_known = mark.hash_version == HASH_VERSION && mark.first < PARTS;
    is_known.then(|| mark.runs.iter().map(stop).collect())?
}

impl<D: Disk> Peers<D> {
    /// The link on which this follower is receiving records.
    pub(super) fn streaming_link(&self) -> Option<LinkId> {
        let Part::Following(following) = &self.part else { return None };
        let is_streaming = following.core.state() == FollowerState::Streaming;
        following.link().filter(|_| is_streaming && self.change.is_none())
    }

    pub(super) fn on_mark(&mut self, mark: &Mark) {
        self.send_mark(mark.clone());
        self.inherit_progress(mark);
        let Part::Following(following) = &self.part else { return };
        // The data of a fuzzy snapshot is exact only from the snapshot's end on.
        let stops = stops_of(mark, following.core.end().lsn.max(self.options.ready_after));
        let (reported_ms, applied) = (self.now_ms, self.replica.applier.applied());
        let marked = Marked { id: mark.id, sample: None, reported_ms, applied };
        self.comparison.follower = stops.is_some().then_some(marked);
        if stops.is_none() {
            self.reply_to_mark(mark.id, MarkOutcome::Skipped);
        }
        self.replica.applier.set_stops(stops.unwrap_or_default());
    }

    /// Takes the applier's sample, or cancels the mark because the next records may be of another
    /// history.
    pub(super) fn watch_mark(&mut self) {
        if self.comparison.follower.is_some() && self.streaming_link().is_none() {
            self.comparison.follower = None;
            self.replica.applier.set_stops(Stops::new());
        }
        if let Some(Marked { sample: slot @ None, .. }) = &mut self.comparison.follower
            && let Some(sample) = self.replica.applier.take_sample()
        {
            *slot = Some(sample);
            self.comparison.due_ms = Some(self.now_ms);
        }
    }

    pub(super) fn hash_marked(&mut self) {
        let Some(mut marked) = self.comparison.follower.take() else { return };
        let applied = self.replica.applier.applied();
        let mut has_advanced = std::mem::replace(&mut marked.applied, applied) < applied;
        if let Some(sample) = &mut marked.sample {
            match sample.step(&self.replica.keyspace, SLICE_BYTES) {
                Hashing::Done => {
                    let hashes = sample.hashes().iter().map(|(part, hash)| (*part, *hash));
                    return self.reply_to_mark(marked.id, MarkOutcome::Hashes(hashes.collect()));
                }
                Hashing::Flushed => return self.reply_to_mark(marked.id, MarkOutcome::Skipped),
                hashing => has_advanced = hashing == Hashing::Working,
            }
            self.compare_again_soon();
        }
        if has_advanced && self.now_ms >= marked.reported_ms + PROGRESS_MS {
            marked.reported_ms = self.now_ms;
            self.reply_to_mark(marked.id, MarkOutcome::Working);
        }
        self.comparison.follower = Some(marked);
    }

    fn reply_to_mark(&mut self, id: u64, outcome: MarkOutcome) {
        let node = self.replica.replication.identity().node;
        self.put_as_follower(&Message::MarkReply(MarkReply { id, node, outcome }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_that_is_late_invalid_or_of_another_hash_is_skipped() {
        let mark = |hash_version, first, runs: &[(u16, u64)]| {
            let runs = runs.iter().map(|(count, lsn)| (*count, Lsn(*lsn))).collect();
            let (id, position, verified_ms, has_mismatch) = Default::default();
            let mark = Mark { id, hash_version, position, verified_ms, has_mismatch, first, runs };
            stops_of(&mark, Lsn(5))
        };
        let stops = Stops::from([(Lsn(5), 1..3), (Lsn(9), 3..4)]);
        assert_eq!(mark(HASH_VERSION, 1, &[(2, 5), (1, 9)]), Some(stops));
        assert_eq!(mark(HASH_VERSION + 1, 1, &[(2, 5)]), None);
        assert_eq!(mark(HASH_VERSION, u16::MAX, &[(0, 5)]), None);
        for runs in [&[(2, 4)][..], &[(2, 9), (1, 8)], &[(0, 5)], &[(PARTS, 5)], &[(u16::MAX, 5)]] {
            assert_eq!(mark(HASH_VERSION, 1, runs), None, "{runs:?}");
        }
    }
}
