//! Delivers a record that spans partitions. It is merged in all of them at once, so that no reader
//! sees a part of it and no crash keeps one.

use trefoil_clock::{RegionId, Shards, VersionVector};
use trefoil_replication::leaderless::Admitted;
use trefoil_replication::multi_leader::{CausalDelivery, effects_within};
use trefoil_store::record::{DecodeError, Note};
use trefoil_store::txn::{Foreign, MergeOptions, Merged, Received, ReceivedNotes};

use super::merge::{Delivery, admission};
use crate::merging::state::Merger;
use crate::replica::Replica;

/// The partitions in which a record is new.
#[derive(Clone, Copy, Default)]
struct New {
    /// Those whose keys are stored here.
    merged: Shards,
    /// Those that this node only keeps for hinted handoff.
    kept: Shards,
}

impl Merger {
    /// Returns [`Delivery::More`] if the record was consumed.
    pub(super) fn deliver_spanning(
        &mut self,
        replica: &Replica,
        link: &mut CausalDelivery,
        whole @ (record, _): (&Foreign<'_>, &Received<'_>),
    ) -> Result<Delivery, DecodeError> {
        let New { merged, kept } = match self.check_spanning(replica, link.peer, record) {
            Ok(new) => new,
            Err(obstacle) => return Ok(obstacle),
        };
        let Some(admitted) = replica.merging.admit(replica, link.peer, record, merged) else {
            return Ok(Delivery::Paused);
        };
        // As a rule, one of these has all partitions. Only the first can fail.
        for partitions in [merged.without(admitted.void), admitted.void, kept] {
            if partitions.is_empty() {
                continue;
            }
            let delivery = self.merge_within(replica, link, whole, (partitions, kept), admitted)?;
            if delivery == Delivery::Paused {
                link.on_paused();
            }
            if delivery != Delivery::More {
                return Ok(delivery);
            }
        }
        record.dot.and_in(record.others).for_each(|dot| link.on_delivered(dot, false));
        Ok(Delivery::More)
    }

    /// Asks causal delivery about each partition. The record waits if it has to in any.
    fn check_spanning(
        &mut self,
        replica: &Replica,
        from: RegionId,
        record: &Foreign<'_>,
    ) -> Result<New, Delivery> {
        let keyspace = &replica.keyspace;
        let stored = keyspace.merged_partitions();
        let mut new = New::default();
        let mut clock = VersionVector::default();
        for dot in record.dot.and_in(record.others) {
            let partition = Shards::from(dot.origin.shard());
            clock.set_within(record.clock, partition.with(Shards::COMMON));
            let part = Foreign { dot, others: Shards::NONE, clock: &clock, ..*record };
            let fit = part.fit(keyspace);
            match self.check(keyspace, from, |view| view.check_record(&part, None, fit)) {
                None if fit.is_only_kept => new.kept = new.kept.with(partition),
                None => new.merged = new.merged.with(partition.among(stored)),
                Some(Delivery::More) => {}
                Some(obstacle) => return Err(obstacle),
            }
        }
        Ok(new)
    }

    /// Merges what a record does in some of its partitions, as one local record.
    fn merge_within(
        &mut self,
        replica: &Replica,
        link: &CausalDelivery,
        (record, received): (&Foreign<'_>, &Received<'_>),
        (partitions, kept): (Shards, Shards),
        admitted: Admitted,
    ) -> Result<Delivery, DecodeError> {
        let mut merge = |record: &Foreign<'_>, received: &Received<'_>| {
            let admission = admission(admitted, record);
            let options =
                MergeOptions { may_pause: link.may_pause(), admission, ..MergeOptions::default() };
            match self.try_merge(
                replica,
                &replica.merging,
                link.peer,
                (record, received),
                &options,
            )? {
                Merged::Yes(_) => {
                    self.on_merged(&replica.keyspace, record, None, partitions == kept);
                    Ok(Delivery::More)
                }
                unmerged => Ok(self.delivery_of(unmerged, link.peer, record)),
            }
        };
        if partitions == record.partitions() {
            return merge(record, received);
        }
        let (dot, others) = record.dot.split(partitions);
        let clock = &record.clock.within(partitions.with(Shards::COMMON));
        let effects = &effects_within(record.effects, partitions)?.ok_or(DecodeError::NotAValue)?;
        let mut bytes = Vec::new();
        Note::Merged { dot, others, clock: &[], effects }.encode(&mut bytes);
        let mut notes = ReceivedNotes::default();
        notes.decode(&replica.keyspace, &bytes)?;
        let received = notes.iter().next().expect("a note was encoded");
        merge(&Foreign { dot, others, clock, effects }, &received)
    }
}
