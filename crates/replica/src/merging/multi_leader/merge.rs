//! Applies a link's records to the keyspace, as causal delivery allows.

use trefoil_clock::defect::{Defect, planted};
use trefoil_clock::{Dot, Lsn, RegionId, Shards, VersionVector};
use trefoil_replication::leaderless::Admitted;
use trefoil_replication::multi_leader::{CausalDelivery, ReceiverView, Verdict, is_in_future};
use trefoil_store::Keyspace;
use trefoil_store::crdt::{Basis, ShardOwnership};
use trefoil_store::record::{DecodeError, Effect, LogBatch, Note, Run};
use trefoil_store::txn::{
    Admission, ExpiryDeadlines, Foreign, MergeOptions, Merged, Received, ReceivedNotes, Writer,
    merge_received,
};

use crate::feed::notify::Deriver;
use crate::merging::state::{Merger, Merging};
use crate::replica::Replica;

/// Limits on the work done under the merge lock at a time.
pub(super) const SLICE_RECORDS: usize = 128;
pub(super) const SLICE_BYTES: usize = 32 << 10;

/// How far a message's records were delivered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// All records were delivered.
    All,
    /// A slice of them; call again at once.
    More,
    /// The next one waits for its dependencies, the exclusive gate or the log.
    Blocked,
    /// The next one's timestamp is in the future, or writes are paused, or it waits for a change of
    /// primary or the correction of a key, or it lets clients run between two slices of its work.
    Paused,
    /// The next one's result has to come by state transfer.
    NeedsState,
    /// This node does not lead its region.
    NotLeading,
    /// The sender has lost acknowledged records, so its writes can't be merged.
    Lost,
}

impl Merger {
    pub(super) fn deliver(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        link: &mut CausalDelivery,
        records: &mut &[u8],
        wall_ms: u64,
    ) -> Result<Delivery, DecodeError> {
        self.writer.now_ms = wall_ms;
        merging.queue_changes.begin(replica.replication.role_generation(), &replica.keyspace);
        let (before, mut notes, mut left) =
            (records.len(), ReceivedNotes::default(), SLICE_RECORDS);
        link.end_runs();
        while !records.is_empty() {
            if left == 0 || before - records.len() >= SLICE_BYTES {
                return Ok(Delivery::More);
            }
            notes.decode(&replica.keyspace, records)?;
            let mut may_be_paused = true;
            for received in notes.iter() {
                if let Some(outcome) = self.obstacle(replica, link, may_be_paused) {
                    return Ok(outcome);
                }
                match self.deliver_note(replica, merging, link, &received)? {
                    Delivery::More => *records = &records[received.len..],
                    other => return Ok(other),
                }
                merging.follow_catalog(replica, self);
                // Only other records take long, or leave the gate, outside which a pause begins.
                may_be_paused = !received.is_ordinary();
                left = left.saturating_sub(1);
            }
        }
        Ok(Delivery::All)
    }

    /// The reason why no record can be merged now, if there is one.
    #[inline]
    fn obstacle(
        &self,
        replica: &Replica,
        link: &CausalDelivery,
        may_be_paused: bool,
    ) -> Option<Delivery> {
        if !replica.replication.is_leading() {
            return Some(Delivery::NotLeading);
        }
        if may_be_paused && are_writes_paused(replica, self.writer.now_ms) {
            return Some(Delivery::Paused);
        }
        let is_current = link.subscription.departures == self.rebalancer.departures();
        let has_gate = self.gate.is_inside() || self.reserved_by.is_some();
        (!is_current || !has_gate || replica.log.is_behind()).then_some(Delivery::Blocked)
    }

    /// Returns [`Delivery::More`] if the note was consumed.
    fn deliver_note(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        link: &mut CausalDelivery,
        received: &Received<'_>,
    ) -> Result<Delivery, DecodeError> {
        let &Note::Merged { dot, others, clock, effects } = received.note else {
            link.end_runs();
            return self.deliver_other(replica, merging, link, received.note);
        };
        let peer = link.peer;
        if effects.is_empty() && link.sender_clock().is_some() {
            link.on_delivered(dot, false);
            return Ok(Delivery::More);
        }
        if merging.awaits_sample(replica, peer, dot.and_in(others)) {
            return Ok(Delivery::Paused);
        }
        if !others.is_empty() {
            let clock = &link.context_of(dot, others, clock)?;
            let record = Foreign { dot, others, clock, effects };
            return self.deliver_spanning(replica, link, (&record, received));
        }
        let may_pause = link.may_pause();
        let context = link.on_record(dot, clock)?;
        let defective = defective_context(&replica.keyspace, dot, context.clock);
        let record =
            Foreign { dot, others, clock: defective.as_ref().unwrap_or(context.clock), effects };
        let is_usual = defective.is_none() && received.is_ordinary();
        let options = MergeOptions {
            continues_run: context.continues_run && is_usual,
            may_pause,
            context: context.bytes.filter(|_| is_usual),
            ..MergeOptions::default()
        };
        let starts_run = is_usual && context.bytes.is_some();
        let (delivery, was_merged) =
            self.deliver_record(replica, merging, peer, (&record, received), &options)?;
        match delivery {
            Delivery::More => link.on_delivered(dot, was_merged && starts_run),
            Delivery::Paused => link.on_paused(),
            _ => {}
        }
        Ok(delivery)
    }

    /// Asks causal delivery for a verdict. Returns the outcome, or `None` to merge.
    pub(super) fn check(
        &mut self,
        keyspace: &Keyspace,
        sender: RegionId,
        decide: impl FnOnce(&ReceiverView<'_>) -> Verdict,
    ) -> Option<Delivery> {
        let peer_shards = |peer| self.rebalancer.peers.of(peer);
        let verdict = with_view(keyspace, sender, self.writer.now_ms, &peer_shards, decide);
        if verdict == Verdict::RestartImport {
            self.rebalancer.restart_import(sender);
        }
        match verdict {
            Verdict::Merge => None,
            Verdict::Skip => Some(Delivery::More),
            Verdict::AwaitDependencies | Verdict::RestartImport => Some(Delivery::Blocked),
            Verdict::AwaitClock => Some(Delivery::Paused),
            Verdict::SenderLostData => Some(Delivery::Lost),
        }
    }

    pub(super) fn on_announcement(
        &mut self,
        keyspace: &Keyspace,
        peer: RegionId,
        owned: ShardOwnership,
        since: impl Iterator<Item = Dot>,
    ) {
        if self.rebalancer.peers.on_announcement(peer, owned, since) {
            self.has_ownership_changed = true;
            if keyspace.holdings().is_some() {
                self.stability.matrix.set_shards(peer, owned.all());
            }
        }
    }

    /// Also returns whether the record was merged into the data that is stored here.
    #[inline]
    fn deliver_record(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        from: RegionId,
        (record, received): (&Foreign<'_>, &Received<'_>),
        options: &MergeOptions<'_>,
    ) -> Result<(Delivery, bool), DecodeError> {
        let (keyspace, dot) = (&replica.keyspace, record.dot);
        let first =
            match (!received.is_ordinary()).then(|| Effect::decode(&mut &record.effects[..])) {
                Some(Ok(Effect::Note(note))) => Some(note),
                other => other.transpose().map(|_| None)?,
            };
        let mut is_only_kept = false;
        let obstacle = if options.continues_run {
            let now_ms = keyspace.sequencer().stamp_ms(self.writer.now_ms);
            is_in_future(dot, now_ms).then_some(Delivery::Paused)
        } else {
            let fit = record.fit(keyspace);
            is_only_kept = fit.is_only_kept;
            self.check(keyspace, from, |view| view.check_record(record, first.as_ref(), fit))
        };
        let mut was_merged = false;
        match obstacle {
            Some(Delivery::More) => {}
            Some(other) => return Ok((other, false)),
            None => {
                let Some(admitted) = merging.admit(replica, from, record, record.partitions())
                else {
                    return Ok((Delivery::Paused, false));
                };
                let options = MergeOptions { admission: admission(admitted, record), ..*options };
                match self.try_merge(replica, merging, from, (record, received), &options)? {
                    Merged::Yes(outcome) => was_merged = outcome.written.is_some() && !is_only_kept,
                    unmerged => return Ok((self.delivery_of(unmerged, from, record), false)),
                }
                self.on_merged(keyspace, record, first.as_ref(), is_only_kept);
            }
        }
        // This node's own announcements come back after a crash.
        if let Some(Note::Ownership { holdings }) = first
            && dot.origin.region() != merging.map().own()
        {
            self.on_announcement(keyspace, dot.origin.region(), holdings, std::iter::once(dot));
        }
        Ok((Delivery::More, was_merged))
    }

    /// What a link does with a record that could not be merged.
    pub(super) fn delivery_of(
        &self,
        unmerged: Merged,
        from: RegionId,
        record: &Foreign<'_>,
    ) -> Delivery {
        // A stand-in has no state, so its hint waits for the link from a replica.
        let is_hint = |it: ShardOwnership| !it.keeps.among(record.partitions()).is_empty();
        match unmerged {
            Merged::Later => Delivery::Paused,
            Merged::NeedsState if !self.rebalancer.peers.of(from).is_some_and(is_hint) => {
                Delivery::NeedsState
            }
            _ => Delivery::Blocked,
        }
    }

    #[inline]
    pub(super) fn on_merged(
        &mut self,
        keyspace: &Keyspace,
        record: &Foreign<'_>,
        first: Option<&Note<'_>>,
        is_only_kept: bool,
    ) {
        let dot = record.dot;
        debug_assert!(
            record.fit(keyspace).held_to >= dot.stamp
                || keyspace.holdings().is_some_and(|it| !it.all().has(dot.origin.shard())),
            "a delivered record is in the version vector"
        );
        if matches!(first, Some(Note::Begins { .. })) {
            self.rebalancer.on_epoch_start(dot);
        }
        self.counts.on_record(dot);
        if is_only_kept {
            let (records, bytes) = self.hints.entry(dot.origin.shard()).or_default();
            *records += 1;
            *bytes += record.effects.len() as u64;
        }
    }

    /// Merges a record, under the exclusive gate if it needs that and the gate is free.
    #[inline]
    pub(super) fn try_merge(
        &mut self,
        replica: &Replica,
        merging: &Merging,
        from: RegionId,
        (record, received): (&Foreign<'_>, &Received<'_>),
        options: &MergeOptions<'_>,
    ) -> Result<Merged, DecodeError> {
        let (keyspace, origin) = (&replica.keyspace, record.dot.origin);
        merging.queue_changes.on_record(record.dot, received);
        let merge = |writer: &mut Writer, is_alone| {
            let last = || keyspace.sequencer().last_lsn();
            let options = MergeOptions { is_alone, ..*options };
            let merge = || merge_and_notify(replica, writer, (record, received), &options);
            merging.quorum.track_merge((Some(origin.region()), record.partitions()), last, merge)
        };
        if self.reserved_by.is_none() {
            debug_assert!(self.gate.is_inside(), "no exclusive command runs during a merge");
            match merge(&mut self.writer, false)? {
                Merged::Yes(outcome) => {
                    if let Some(lsn) = outcome.written {
                        self.remote_run.add(lsn, record.dot.and_in(record.others));
                    }
                    return Ok(Merged::Yes(outcome));
                }
                Merged::NeedsExclusive => {}
                other => return Ok(other),
            }
        }
        self.exclusively(replica, from, |writer| merge(writer, true))
            .unwrap_or(Ok(Merged::NeedsExclusive))
    }

    /// Runs `run` under the exclusive gate. `None` if the gate is busy or this node was deposed.
    pub(super) fn exclusively<T>(
        &mut self,
        replica: &Replica,
        from: RegionId,
        run: impl FnOnce(&mut Writer) -> T,
    ) -> Option<T> {
        debug_assert!(!self.is_reserved_against(from), "one link at a time reserves the gate");
        self.reserved_by = Some(from);
        if !self.gate.try_exclusive(&replica.exclusive) {
            return None;
        }
        self.reserved_by = None;
        // The role may have changed while this thread was outside the gate.
        let done = replica.replication.is_leading().then(|| run(&mut self.writer));
        self.gate.leave_exclusive(&replica.exclusive);
        done
    }

    /// Queues the merged records for the log, and wakes blocked clients.
    pub(super) fn publish(&mut self, replica: &Replica) {
        // A follower's log can be replaced, and its next epoch starts from the catalog anyway.
        if replica.replication.is_leading() {
            replica.merging.follow_catalog(replica, self);
            replica.merging.review_provisional(replica);
        }
        self.last = queue_records(replica, &mut self.writer, &mut self.spare).unwrap_or(self.last);
    }
}

/// What the store does with a record, all of whose partitions have the same verdict.
pub(super) fn admission(admitted: Admitted, record: &Foreign<'_>) -> Admission {
    match admitted.void.includes(record.partitions()) {
        true => Admission::Void,
        false if admitted.is_confirmed => Admission::Confirmed,
        false => Admission::Provisional,
    }
}

/// Calls `decide` with the receiver's state, as causal delivery sees it.
#[inline]
pub(super) fn with_view(
    keyspace: &Keyspace,
    sender: RegionId,
    now_ms: u64,
    peer_shards: &dyn Fn(RegionId) -> Option<ShardOwnership>,
    decide: impl FnOnce(&ReceiverView<'_>) -> Verdict,
) -> Verdict {
    decide(&ReceiverView {
        sender,
        wall_ms: keyspace.sequencer().stamp_ms(now_ms),
        clock: &|shards| keyspace.clock_within(shards),
        acknowledged: &|shards| keyspace.held_by_all(shards),
        own_shards: &|| keyspace.holdings(),
        peer_shards,
    })
}

/// Queues a writer's records for the log, and wakes blocked clients. Returns the last record.
pub(super) fn queue_records(
    replica: &Replica,
    writer: &mut Writer,
    spare: &mut LogBatch,
) -> Option<Lsn> {
    let mut last = None;
    if !writer.log.is_empty() {
        let batch = writer.log.take(std::mem::take(spare));
        last = batch.runs.last().map(Run::last_lsn);
        *spare = replica.log.put(batch);
    }
    if !writer.arrivals.is_empty() {
        replica.host.on_arrivals(std::mem::take(&mut writer.arrivals));
    }
    last
}

/// Merges a record and raises its keyspace events. Nothing else that the merger logs has any: state
/// transfers, restores and shard moves are not writes of clients.
#[inline]
pub(super) fn merge_and_notify(
    replica: &Replica,
    writer: &mut Writer,
    (record, received): (&Foreign<'_>, &Received<'_>),
    options: &MergeOptions<'_>,
) -> Result<Merged, DecodeError> {
    let (keyspace, classes) = (&replica.keyspace, replica.notifier.classes());
    if classes == 0 {
        return merge_received(keyspace, writer, (record, received), options, &mut |_| {});
    }
    let start = writer.log.len();
    writer.expiry_deadlines = Some(ExpiryDeadlines::default());
    let result = merge_received(keyspace, writer, (record, received), options, &mut |writer| {
        let results: Vec<&[u8]> = writer.log.batch().effects_from(start).collect();
        let deriver = Deriver { classes, keyspace, deadlines: writer.expiry_deadlines.as_ref() };
        let events = deriver.of_merge(record.effects, &results);
        let basis = match writer.log.batch().records_from(start).last() {
            Some((stamp, _)) if received.is_provisional() => Basis::Record(stamp.lsn),
            _ => Basis::Final,
        };
        replica.notify_as(Some(record.dot.origin.region()), events, record.dot.stamp, basis);
    });
    writer.expiry_deadlines = None;
    result
}

/// The causal context that a planted defect gives to a record, if there is such a defect.
#[inline]
pub(super) fn defective_context(
    keyspace: &Keyspace,
    dot: Dot,
    context: &VersionVector,
) -> Option<VersionVector> {
    let shards = Shards::COMMON.with(dot.origin.shard().into());
    let mut defective = match planted()? {
        Defect::ObservesNothing => keyspace.held_by_all(shards),
        Defect::ObservesAll => {
            let mut all = keyspace.clock_within(shards);
            all.join(context);
            all
        }
        Defect::CausalOrderIgnored => {
            let mut arrived = context.clone();
            arrived.meet(&keyspace.clock(), Shards::ALL);
            arrived
        }
        _ => return None,
    };
    defective.advance(dot);
    Some(defective)
}

/// Whether CLIENT PAUSE, a handover or an expired leader lease forbids writing.
pub(super) fn are_writes_paused(replica: &Replica, wall_ms: u64) -> bool {
    replica.held(wall_ms).is_some() || replica.control_plane.lease.expired_for_ms().is_some()
}
