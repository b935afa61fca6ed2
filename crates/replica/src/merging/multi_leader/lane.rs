//! Merges a link's usual records beside those of other links; see
//! [`crate::merging::state::MergeLocks`].
//!
//! A usual record is a write of the link's sender to keys of one data partition, outside a
//! primary's term. No other link can deliver it meanwhile, because relayed records are not usual.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{ShardId, Shards};
use trefoil_replication::multi_leader::{CausalDelivery, Verdict, is_in_future};
use trefoil_store::Keyspace;
use trefoil_store::record::{DecodeError, Note};
use trefoil_store::txn::{Foreign, MergeOptions, Merged, Received, ReceivedNotes};

use super::merge::{
    Delivery, SLICE_BYTES, SLICE_RECORDS, are_writes_paused, defective_context, merge_and_notify,
    queue_records, with_view,
};
use crate::merging::state::{Counts, Lane, Merger};
use crate::replica::Replica;

impl Merger {
    /// Whether nothing in this state delays the link's usual records.
    pub(super) fn allows_lane(&self, replica: &Replica, link: &CausalDelivery) -> bool {
        self.reserved_by.is_none()
            && link.subscription.departures == self.rebalancer.departures()
            && link.sender_clock().is_some()
            && replica.provisional().tainted().is_empty()
    }
}

impl Lane {
    /// Merges a slice of `records` and advances past it. Returns `None` if the next note needs the
    /// merger.
    pub(super) fn deliver(
        &mut self,
        replica: &Replica,
        link: &mut CausalDelivery,
        (records, counts): (&mut &[u8], &mut Counts),
        wall_ms: u64,
    ) -> Result<Option<Delivery>, DecodeError> {
        self.writer.now_ms = wall_ms;
        self.gate.begin(&replica.exclusive);
        let may_write = self.gate.is_inside()
            && replica.replication.is_leading()
            && !are_writes_paused(replica, wall_ms)
            && !replica.log.is_behind();
        let delivery =
            if may_write { self.merge_slice(replica, link, records, counts) } else { Ok(None) };
        queue_records(replica, &mut self.writer, &mut self.spare);
        replica.wake(self.gate.end(&replica.exclusive));
        delivery
    }

    fn merge_slice(
        &mut self,
        replica: &Replica,
        link: &mut CausalDelivery,
        records: &mut &[u8],
        counts: &mut Counts,
    ) -> Result<Option<Delivery>, DecodeError> {
        replica
            .merging
            .queue_changes
            .begin(replica.replication.role_generation(), &replica.keyspace);
        let (before, mut notes, mut left) =
            (records.len(), ReceivedNotes::default(), SLICE_RECORDS);
        link.end_runs();
        while !records.is_empty() {
            if left == 0 || before - records.len() >= SLICE_BYTES {
                return Ok(Some(Delivery::More));
            }
            notes.decode(&replica.keyspace, records)?;
            for received in notes.iter() {
                match self.merge_note(replica, link, &received, counts)? {
                    Some(Delivery::More) => *records = &records[received.len..],
                    other => return Ok(other),
                }
                left = left.saturating_sub(1);
            }
        }
        Ok(Some(Delivery::All))
    }

    /// Asks causal delivery about a record of the link's sender. Returns `None` for a hint, which
    /// only the merger counts.
    #[inline]
    fn check(
        &self,
        keyspace: &Keyspace,
        record: &Foreign<'_>,
        options: &MergeOptions<'_>,
    ) -> Option<Verdict> {
        let now_ms = self.writer.now_ms;
        if options.continues_run {
            let is_early = is_in_future(record.dot, keyspace.sequencer().stamp_ms(now_ms));
            return Some(if is_early { Verdict::AwaitClock } else { Verdict::Merge });
        }
        let fit = record.fit(keyspace);
        if fit.is_only_kept {
            return None;
        }
        let sender = record.dot.origin.region();
        // The peers' shards, which only the merger knows, matter only for relayed records.
        Some(with_view(keyspace, sender, now_ms, &|_| None, |it| {
            it.check_record(record, None, fit)
        }))
    }

    /// Returns [`Delivery::More`] if the note was consumed.
    #[inline]
    fn merge_note(
        &mut self,
        replica: &Replica,
        link: &mut CausalDelivery,
        received: &Received<'_>,
        counts: &mut Counts,
    ) -> Result<Option<Delivery>, DecodeError> {
        let &Note::Merged { dot, others: Shards::NONE, clock, effects } = received.note else {
            return Ok(None);
        };
        if effects.is_empty() {
            link.on_delivered(dot, false);
            return Ok(Some(Delivery::More));
        }
        let (merging, keyspace, partition) =
            (&replica.merging, &replica.keyspace, dot.origin.shard());
        let is_usual = clock.is_empty()
            && dot.origin.region() == link.peer
            && partition != ShardId(0)
            && received.is_ordinary()
            && !received.is_provisional();
        let Some(_partition) = is_usual.then(|| merging.merge_locks.partition(partition)).flatten()
        else {
            return Ok(None);
        };
        let may_pause = link.may_pause();
        let context = link.on_record(dot, clock)?;
        let defective = defective_context(keyspace, dot, context.clock);
        let clock = defective.as_ref().unwrap_or(context.clock);
        let record = Foreign { dot, others: Shards::NONE, clock, effects };
        let options = MergeOptions {
            continues_run: context.continues_run && defective.is_none(),
            may_pause,
            context: context.bytes.filter(|_| defective.is_none()),
            ..MergeOptions::default()
        };
        match self.check(keyspace, &record, &options) {
            Some(Verdict::Merge) => {}
            Some(Verdict::AwaitDependencies) if is_planted(Defect::LaneDropsWaitingRecord) => {
                link.on_delivered(dot, false);
                return Ok(Some(Delivery::More));
            }
            Some(Verdict::AwaitDependencies) => return Ok(Some(Delivery::Blocked)),
            // The merger asks again, and acts on the rarer verdicts.
            _ => return Ok(None),
        }
        merging.queue_changes.on_record(dot, received);
        let merge = || merge_and_notify(replica, &mut self.writer, (&record, received), &options);
        let last = || keyspace.sequencer().last_lsn();
        match merging.quorum.track_merge(
            (Some(dot.origin.region()), partition.into()),
            last,
            merge,
        )? {
            Merged::Yes(outcome) => {
                outcome.written.into_iter().for_each(|lsn| self.remote_run.add(lsn, [dot]));
                counts.on_record(dot);
                link.on_delivered(dot, outcome.written.is_some() && defective.is_none());
                Ok(Some(Delivery::More))
            }
            Merged::Later => {
                link.on_paused();
                Ok(Some(Delivery::Paused))
            }
            Merged::NeedsExclusive | Merged::TooEarly | Merged::NeedsState => Ok(None),
        }
    }
}
