//! Drives the confirmation of provisional records, and the correction of tainted keys (ADR 76).

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::defect::{Defect, planted};
use trefoil_clock::{Dot, Lsn, RegionId, ShardId, Shards};
use trefoil_replication::leaderless::{
    Admitted, Arrival, Correction, LOCAL, LocalRecords, Quorum, QuorumAction, majority,
};
use trefoil_replication::multi_leader::CausalDelivery;
use trefoil_store::crdt::{KeyName, Provisional, WriteList};
use trefoil_store::record::Note;
use trefoil_store::txn::{Foreign, KeyRequest, KeyStates, keep_tainted, log_confirmed};

use crate::health::{Cause, Problem};
use crate::merging::state::{Merger, Merging};
use crate::replica::Replica;

impl Replica {
    pub(crate) fn provisional(&self) -> &Provisional {
        self.keyspace.provisional().expect("only the merging modes have provisional records")
    }
}

impl Merger {
    fn keep_tainted(&mut self, replica: &Replica, key: &KeyName) {
        let name = key.1.escape_ascii();
        tracing::warn!("every copy of \"{name}\" has a deposed primary's write, which stands");
        keep_tainted(&replica.keyspace, &mut self.writer, key);
        replica.resume_reads();
    }
}

impl Merging {
    /// The problem of a member that has long waited for the keys that it has to take back.
    pub(crate) fn correction_problem(&self, replica: &Replica) -> Option<Problem> {
        let partitions = replica.provisional().tainted();
        let is_slow = replica.replication.is_leading() && self.is_correcting_slowly.load(Relaxed);
        (is_slow && !partitions.is_empty()).then(|| {
            let keys = replica.provisional().read(WriteList::tainted_len);
            Cause::CatchingUp.because(format!(
                "this member has writes of a deposed primary in {keys} keys, and forwards its \
                 quorum commands until another replica has sent it those keys"
            ))
        })
    }

    /// The problem of a member that has long had only a part of a record.
    pub(crate) fn partial_record_problem(&self, replica: &Replica) -> Option<Problem> {
        if !replica.replication.is_leading() || !replica.provisional().needs_review() {
            return None;
        }
        let now_ms = replica.control_plane.lease.now_ms();
        let writer = self.quorum_core().primaries.awaited_writer(now_ms)?;
        Some(Cause::CatchingUp.because(format!(
            "this member has only a part of a command that spans partitions, and cannot become \
             their primary until it has caught up with \"{}\", which ran it",
            self.map().name(writer)
        )))
    }

    /// Whether a quorum of this size is a strict majority of several replicas, in all zones.
    #[inline]
    #[must_use]
    pub fn is_majority(&self, size: u8) -> bool {
        (majority(self.quorum.replicas()).max(2) as u8..LOCAL).contains(&size)
    }

    /// The bound that provisional records in `partitions` put on replies with this write quorum.
    #[inline]
    pub(crate) fn provisional_bound(
        &self,
        replica: &Replica,
        writes: u8,
        partitions: Shards,
    ) -> Lsn {
        let confirmed = replica.provisional().confirmed(partitions);
        let applies = confirmed < Lsn(u64::MAX)
            && self.is_majority(writes)
            && !matches!(planted(), Some(Defect::ProvisionalRead | Defect::UnfencedPrimary));
        if applies { confirmed } else { Lsn(u64::MAX) }
    }

    /// The partitions in which a command with this write quorum must wait for a correction.
    #[inline]
    #[must_use]
    pub fn correcting(&self, replica: &Replica, writes: u8, is_write: bool) -> Shards {
        match replica.provisional().tainted() {
            Shards::NONE => Shards::NONE,
            tainted if self.is_majority(writes) => tainted,
            tainted if is_write => tainted.among(Shards::of_bits(self.paused_shards.load(SeqCst))),
            _ => Shards::NONE,
        }
    }

    /// Decides about a record that can be merged in `partitions`. `None` if it has to wait.
    #[inline]
    pub(crate) fn admit(
        &self,
        replica: &Replica,
        sender: RegionId,
        &Foreign { dot, effects, .. }: &Foreign<'_>,
        partitions: Shards,
    ) -> Option<Admitted> {
        if !Note::is_provisional(effects) {
            return Some(Admitted::default());
        }
        let term_in = &|partition| Note::term_in(effects, partition);
        let (view, tainted) = (self.primary_view(replica), replica.provisional().tainted());
        self.quorum_core().primaries.admit(
            view,
            Arrival { sender, dot, partitions, term_in },
            tainted,
        )
    }

    /// Whether a record has to wait for the state of tainted keys, which another peer is sending.
    #[inline]
    pub(crate) fn awaits_sample(
        &self,
        replica: &Replica,
        sender: RegionId,
        mut dots: impl Iterator<Item = Dot>,
    ) -> bool {
        if replica.provisional().tainted().is_empty() {
            return false;
        }
        let core = self.quorum_core();
        dots.any(|dot| core.primaries.correction.delays(sender, dot))
    }

    /// Confirms the provisional records that a majority has acknowledged.
    pub(crate) fn confirm_provisional(
        &self,
        replica: &Replica,
        core: &mut Quorum,
        out: &mut Vec<QuorumAction>,
    ) {
        let provisional = replica.provisional();
        if provisional.unconfirmed().is_empty() && !core.primaries.is_tainted() {
            return;
        }
        if provisional.edit(|list| core.primaries.confirm(&self.quorum, list)) {
            core.note_release();
            if !out.contains(&QuorumAction::ReleaseReplies) {
                out.push(QuorumAction::ReleaseReplies);
            }
        }
    }

    /// Has the core look at the writes that were listed without a verdict. The caller merges.
    #[inline]
    pub(crate) fn review_provisional(&self, replica: &Replica) {
        let provisional = replica.provisional();
        if !provisional.needs_review() {
            return;
        }
        let tainted = provisional.tainted();
        self.drive_quorum(replica, |core, out| {
            provisional.edit(|list| core.primaries.judge_suspects(list));
            self.confirm_provisional(replica, core, out);
        });
        // Each stripe of a state transfer would search all earlier ones, so that is left to timers.
        if replica.keyspace.torn().is_empty() {
            self.review_partial(replica);
        }
        if provisional.tainted() != tainted {
            replica.resume_reads();
        }
    }

    fn review_partial(&self, replica: &Replica) {
        let (keyspace, provisional) = (&replica.keyspace, replica.provisional());
        let (clock, partitions) = (&keyspace.clock(), keyspace.merged_partitions());
        let local = LocalRecords { clock, partitions, end: keyspace.sequencer().last_lsn() };
        let view = self.primary_view(replica);
        let mut lost = Vec::new();
        self.drive_quorum(replica, |core, out| {
            lost = provisional.edit(|list| core.primaries.review_partial(view, local, list));
            self.confirm_provisional(replica, core, out);
        });
        for (_, key) in lost {
            let name = key.escape_ascii();
            tracing::warn!("\"{name}\" has a part of a lost primary's command, which stands");
        }
    }

    /// Runs the timers of provisional records. The caller may write.
    pub(crate) fn tick_provisional(&self, replica: &Replica, merger: &mut Merger) {
        let (keyspace, provisional) = (&replica.keyspace, replica.provisional());
        if provisional.led().is_empty() {
            return;
        }
        // Outside a state transfer, this tick's elections have already begun with the review.
        if provisional.needs_review() && !keyspace.torn().is_empty() {
            self.review_partial(replica);
        }
        if let Some(progress) = keyspace.standing() {
            let (stored, mut core) = (keyspace.merged_partitions(), self.quorum_core());
            provisional.edit(|list| core.primaries.forget_stable(&progress.stable, stored, list));
        }
        let (logged, finished) = merger.confirmed;
        let logged = log_confirmed(keyspace, &mut merger.writer, logged, finished);
        merger.confirmed = (logged, keyspace.sequencer().last_lsn());
        for partition in provisional.tainted().iter() {
            if self.other_copies(merger, partition).is_empty() {
                let keys = provisional.tainted_after(partition.into(), None, usize::MAX);
                keys.iter().for_each(|key| merger.keep_tainted(replica, key));
            }
        }
        let now_ms = replica.control_plane.lease.now_ms();
        self.drive_correction(replica, |it| it.on_tick(!provisional.tainted().is_empty(), now_ms));
    }

    /// The request to send on a link that has no more records to merge, if one is due.
    pub(crate) fn request_keys(&self, replica: &Replica, link: &CausalDelivery) -> Option<Vec<u8>> {
        let served = self.map().copies().map_or(Shards::COMMON, |_| self.served_by(link.peer));
        let partitions =
            replica.provisional().tainted().among(served).among(link.subscription.shards);
        if partitions.is_empty() {
            return None;
        }
        let clock = link.sender_clock()?;
        // The merger's lock keeps other links from asking between the two events. The first one may
        // end an overdue request, which resumes local writes even if no new request follows.
        let _merger = self.merger();
        let now_ms = replica.control_plane.lease.now_ms();
        let keys = self.drive_correction(replica, |it| {
            if !it.may_ask(link.peer, now_ms) {
                return None;
            }
            let provisional = replica.provisional();
            Some(
                provisional
                    .read(|list| it.next_keys(link.peer, partitions, list, KeyRequest::KEYS_MAX)),
            )
        })?;
        let request = KeyRequest::new(&replica.keyspace, keys)?;
        let partitions = request.shards(&replica.keyspace);
        self.drive_correction(replica, |it| it.on_asked(link.peer, partitions, clock, now_ms));
        Some(request.to_bytes())
    }

    /// Takes a peer's answer, once this replica has all of its records.
    pub(crate) fn on_key_states(
        &self,
        replica: &Replica,
        merger: &mut Merger,
        peer: RegionId,
        mut states: KeyStates<'_>,
    ) {
        let keyspace = &replica.keyspace;
        if let Some(mut report) =
            keyspace.standing().filter(|it| !it.stable.includes(&states.stable))
        {
            // The keys lack the metadata that the peer has dropped.
            report.stable.join(&states.stable);
            merger.log_progress(keyspace, report);
        }
        let mut tainted = std::mem::take(&mut states.tainted);
        let partition_of = |key: &KeyName| keyspace.shard_of(keyspace.key(&key.1).stripe());
        let is_level = keyspace.clock_within(Shards::COMMON) == states.clock.within(Shards::COMMON);
        tainted.retain(|key| {
            is_level && replica.provisional().is_tainted(partition_of(key), (key.0, &key.1))
        });
        let incoming = merger.incoming.entry(peer).or_default();
        let mut count = states.install(keyspace, &mut merger.writer, incoming);
        if count > 0 {
            let name = self.map().name(peer);
            tracing::info!("took {count} keys from \"{name}\" to undo a deposed primary's writes");
        }
        let copies = |key: &KeyName| self.other_copies(merger, partition_of(key));
        let own = self.map().own();
        for key in self.drive_correction(replica, |it| it.on_tainted((own, peer), tainted, copies))
        {
            merger.keep_tainted(replica, &key);
            count += 1;
        }
        let now_ms = replica.control_plane.lease.now_ms();
        self.drive_correction(replica, |it| it.on_sample(peer, count, now_ms));
        replica.resume_reads();
        replica.host.wake_peers();
    }

    /// Runs one event, and publishes what commands and peers need to know about corrections.
    pub(crate) fn drive_correction<T>(
        &self,
        replica: &Replica,
        event: impl FnOnce(&mut Correction) -> T,
    ) -> T {
        let mut result = None;
        self.drive_quorum(replica, |core, out| {
            let correction = &mut core.primaries.correction;
            result = Some(event(correction));
            let paused = correction.paused().bits();
            if self.paused_shards.swap(paused, SeqCst) != paused {
                out.push(QuorumAction::ResumeReads);
            }
            self.is_correcting_slowly.store(correction.is_slow(), Relaxed);
            self.confirm_provisional(replica, core, out);
        });
        result.expect("the event has run")
    }

    /// The other members that may have a clean copy of a partition's keys. One that is known not to
    /// serve it has at most a copy of theirs, and is never asked.
    fn other_copies(&self, merger: &Merger, partition: ShardId) -> Vec<RegionId> {
        let map = self.map();
        let has_copy = |peer: &RegionId| match merger.rebalancer.peers.of(*peer) {
            Some(announced) if map.copies().is_some() => announced.serves.has(partition),
            _ => map.shards_of(*peer).has(partition),
        };
        map.others().filter(has_copy).collect()
    }
}
