//! Confirms provisional records, and corrects the keys that a void one has tainted (ADR 76).

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use trefoil_clock::defect::{Defect, planted};
use trefoil_clock::{Dot, Lsn, RegionId, Shards};
use trefoil_replication::leaderless::{LOCAL, Quorum, QuorumAction, majority};
use trefoil_replication::multi_leader::CausalDelivery;
use trefoil_store::crdt::{KeyName, Provisional};

use trefoil_store::txn::{KeyRequest, KeyStates, keep_tainted, log_confirmed};

use crate::health::{Cause, Problem};
use crate::merging::state::{Merger, Merging, Takeover};
use crate::replica::Replica;

impl Replica {
    fn provisional(&self) -> &Provisional {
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

    /// Notes how far a link has come, for the records that wait for its sender.
    pub(crate) fn on_peer_clock(&mut self, replica: &Replica, link: &CausalDelivery) {
        self.correction.on_peer_clock(link.peer, link.sender_clock());
        match link.sender_clock().filter(|_| !replica.provisional().contested().is_empty()) {
            Some(clock) => self.takeover.on_peer_clock(link.peer, clock),
            None if replica.provisional().contested().is_empty() => {
                self.takeover = Takeover::default();
            }
            None => {}
        }
    }

    /// Whether a provisional record of this term waits for the lineage of a claim.
    #[inline]
    pub(crate) fn awaits_lineage(
        &mut self,
        replica: &Replica,
        (own, sender): (RegionId, RegionId),
        dot: Dot,
        term: Dot,
    ) -> bool {
        replica.keyspace.follow_lineages();
        let (provisional, partition) = (replica.provisional(), dot.origin.shard());
        let claim = provisional
            .contested()
            .has(partition)
            .then(|| provisional.claimed(partition))
            .flatten();
        claim.is_some_and(|claim| {
            term < claim
                && ![own, sender].contains(&claim.origin.region())
                && self.takeover.delays(claim, dot, replica.control_plane.lease.now_ms())
        })
    }
}

impl Merging {
    /// The problem of a member that has long waited for the keys that it has to take back.
    pub(crate) fn correction_problem(&self, replica: &Replica) -> Option<Problem> {
        let partitions = replica.provisional().tainted();
        let is_slow = replica.replication.is_leading() && self.is_correcting_slowly.load(Relaxed);
        (is_slow && !partitions.is_empty()).then(|| {
            let keys = replica.provisional().tainted_keys(partitions).len();
            Cause::CatchingUp.because(format!(
                "this member has writes of a deposed primary in {keys} keys, and forwards its \
                 quorum commands until another replica has sent it those keys"
            ))
        })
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

    /// Confirms the provisional records that a majority has acknowledged.
    pub(crate) fn confirm_provisional(
        replica: &Replica,
        core: &mut Quorum,
        out: &mut Vec<QuorumAction>,
    ) {
        let provisional = replica.provisional();
        core.primaries.is_tainted = !provisional.tainted().is_empty();
        let mut has_confirmed = false;
        for partition in provisional.unconfirmed().iter() {
            has_confirmed |=
                replica.keyspace.confirm(partition, core.primaries.agreed(core, partition.into()));
        }
        if has_confirmed {
            core.note_release();
            if !out.contains(&QuorumAction::ReleaseReplies) {
                out.push(QuorumAction::ReleaseReplies);
            }
        }
    }

    /// Tells the store where a merged record is confirmed at once. A replica in doubt may have
    /// forgotten a later claim.
    pub(crate) fn publish_placement(&self, replica: &Replica) {
        let is_pair = self.quorum.replicas() <= 3;
        let intact = self.quorum.served().without(self.quorum.doubts());
        let paired = if is_pair { intact } else { Shards::NONE };
        replica.provisional().set_placement(paired, self.map().is_fully_replicated());
    }

    /// Runs the timers of provisional records. The caller may write.
    pub(crate) fn tick_provisional(&self, replica: &Replica, merger: &mut Merger) {
        let keyspace = &replica.keyspace;
        if replica.provisional().led().is_empty() {
            return;
        }
        let (logged, finished) = merger.confirmed;
        let logged = log_confirmed(keyspace, &mut merger.writer, logged, finished);
        merger.confirmed = (logged, keyspace.sequencer().last_lsn());
        let now_ms = replica.control_plane.lease.now_ms();
        merger.correction.on_tick(!replica.provisional().tainted().is_empty(), now_ms);
        for key in replica.provisional().tainted_keys(Shards::ALL) {
            if self.other_copies(replica, &key).is_empty() {
                merger.keep_tainted(replica, &key);
            }
        }
        self.publish_correction(replica, merger);
        self.drive_quorum(replica, |core, out| Merging::confirm_provisional(replica, core, out));
    }

    /// The request to send on a link that has no more records to merge, if one is due.
    pub(crate) fn request_keys(&self, replica: &Replica, link: &CausalDelivery) -> Option<Vec<u8>> {
        let served = self.map().copies().map_or(Shards::COMMON, |_| self.served_by(link.peer));
        let partitions =
            replica.provisional().tainted().among(served).among(link.subscription.shards);
        let clock = link.sender_clock().filter(|_| !partitions.is_empty())?;
        let (mut merger, now_ms) = (self.merger(), replica.control_plane.lease.now_ms());
        merger.correction.may_ask(link.peer, now_ms).then_some(())?;
        let request = KeyRequest::new(&replica.keyspace, partitions)?;
        merger.correction.on_asked(link.peer, request.shards(&replica.keyspace), now_ms);
        merger.correction.on_peer_clock(link.peer, Some(clock));
        self.publish_correction(replica, &merger);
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
        let is_tainted = |(table, key): &KeyName| {
            let partition = keyspace.shard_of(keyspace.key(key).stripe());
            replica.provisional().is_tainted(partition, (*table, key))
        };
        let is_level = keyspace.clock_within(Shards::COMMON) == states.clock.within(Shards::COMMON);
        tainted.retain(|key| is_level && is_tainted(key));
        let incoming = merger.incoming.entry(peer).or_default();
        let mut count = states.install(keyspace, &mut merger.writer, incoming);
        if count > 0 {
            let name = self.map().name(peer);
            tracing::info!("took {count} keys from \"{name}\" to undo a deposed primary's writes");
        }
        let copies = |key: &KeyName| self.other_copies(replica, key);
        for key in merger.correction.on_tainted((self.map().own(), peer), tainted, copies) {
            merger.keep_tainted(replica, &key);
            count += 1;
        }
        merger.correction.on_sample(peer, count, replica.control_plane.lease.now_ms());
        self.publish_correction(replica, merger);
        replica.resume_reads();
        replica.host.wake_peers();
    }

    /// Publishes what commands and peers need to know about corrections.
    fn publish_correction(&self, replica: &Replica, merger: &Merger) {
        let paused = merger.correction.paused().bits();
        if self.paused_shards.swap(paused, SeqCst) != paused {
            replica.resume_reads();
        }
        self.is_correcting_slowly.store(merger.correction.is_slow(), Relaxed);
        self.quorum_core().primaries.is_tainted = !replica.provisional().tainted().is_empty();
    }

    /// The other members that have or should have a key.
    fn other_copies(&self, replica: &Replica, (_, key): &KeyName) -> Vec<RegionId> {
        let (map, keyspace) = (self.map(), &replica.keyspace);
        let partition = keyspace.shard_of(keyspace.key(key).stripe());
        let has_copy = |peer: &RegionId| {
            map.copies().is_none()
                || map.shards_of(*peer).with(self.served_by(*peer)).has(partition)
        };
        map.others().filter(has_copy).collect()
    }
}
