//! The part of the commit condition that other members add: write quorums, terms and provisional
//! records.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted, planted};
use trefoil_clock::{Lsn, Shards};
use trefoil_config::settings::Quorums;
use trefoil_replication::leaderless::Term;
use trefoil_store::crdt::Provisional;

use crate::merging::state::Merging;
use crate::replica::{Replica, TermCheck, WriteQuorum};

impl Merging {
    /// Lowers the release position `remote` to what the write quorum has acknowledged. A follower
    /// exposes only records that its leader has already released.
    #[inline]
    pub(crate) fn limit_release(
        &self,
        replica: &Replica,
        remote: Lsn,
        holders: Option<WriteQuorum>,
    ) -> Lsn {
        if !self.is_enabled || !replica.replication.is_leading() {
            return remote;
        }
        let writes = self.write_size(replica, holders);
        let partitions = holders.and_then(|holders| holders.shards);
        let partitions = partitions.unwrap_or_else(|| self.quorum.served());
        let remote = match holders.and_then(|it| Some((it.term?, it.check))) {
            None => remote,
            Some((term, TermCheck::Writes)) => {
                remote.min(replica.confirmed(term).unwrap_or(Lsn::ZERO))
            }
            Some((term, TermCheck::Record)) => {
                let confirmed = self.quorum_core().primaries.confirmed(&self.quorum, term);
                remote.min(confirmed.unwrap_or(Lsn::ZERO))
            }
            Some((term, TermCheck::ByCaller)) => {
                // Read first: this replica must have logged the record before it learns of a later
                // claim, so that its response to that candidate has the record.
                let logged = replica.acknowledged();
                let is_current = self.quorum_core().primaries.is_current(term);
                return if is_current { remote.min(logged) } else { Lsn::ZERO };
            }
        };
        let held = self.quorum.released(writes.into(), partitions, || replica.keyspace.written());
        // Read last: a record is listed as provisional before any command can see it.
        remote.min(held).min(self.provisional_bound(replica, writes, partitions))
    }

    #[inline]
    fn write_size(&self, replica: &Replica, holders: Option<WriteQuorum>) -> u8 {
        let default = || replica.settings.replication.write_quorum.load(Relaxed);
        self.quorum.size(holders.and_then(|holders| holders.word).unwrap_or_else(default))
    }

    /// The write level whose replies are released first; `None` if that depends on the partition or
    /// the zone.
    #[inline]
    pub(crate) fn weakest_write_level(&self) -> Option<u8> {
        if self.is_enabled { self.quorum.weakest_write_level() } else { Some(0) }
    }

    /// Has the peers acknowledge enough for the write level `level`, from now on.
    pub fn require_acks(&self, level: u8) {
        if self.is_enabled {
            self.quorum.require_acks(level);
        }
    }

    /// Puts a changed `w` in force.
    pub(crate) fn on_settings(&self, replica: &Replica) {
        let level = replica.settings.replication.write_quorum.load(Relaxed);
        self.require_acks(level);
        // `w 1` also applies to the commands that have already been admitted.
        if self.is_enabled
            && level == 0
            && let Err(error) = replica.rejoin.permit_sole_copies()
        {
            tracing::error!("cannot delete the file `node.replicated`: {error}");
        }
    }

    /// Whether a write level other than 1 is in use.
    #[inline]
    #[must_use]
    pub fn waits_for_acks(&self) -> bool {
        self.is_enabled && self.quorum.waits_for_acks()
    }

    /// Whether a client of this node or of a peer may be waiting for the local log.
    #[inline]
    pub(crate) fn is_awaited(&self, now_ms: u64) -> bool {
        self.quorum.is_awaited() || now_ms < self.hands_off_until_ms.load(Relaxed)
    }

    /// A counter that changes whenever peers' acknowledgements may have released replies.
    #[inline]
    #[must_use]
    pub fn releases(&self) -> u64 {
        self.quorum.releases()
    }
}

impl Replica {
    /// Has the log sent without pacing for a while, because an ordered command's handoff waits
    /// until another region has it.
    pub fn on_handoff(&self) {
        const URGENT_MS: u64 = 1_000;
        let now_ms = self.control_plane.lease.now_ms();
        if self.merging.hands_off_until_ms.swap(now_ms.saturating_add(URGENT_MS), Relaxed) <= now_ms
        {
            self.host.wake_peers();
        }
    }

    /// The bound that fencing puts on a conditional command's reply; `None` once `term` is over.
    #[must_use]
    pub fn confirmed(&self, term: Term) -> Option<Lsn> {
        if is_planted(Defect::UnfencedPrimary) {
            return Some(Lsn(u64::MAX));
        }
        let merging = &self.merging;
        let last_writes = self.keyspace.written();
        let written = term.shards.iter().map(|it| last_writes.of(it)).max()?;
        let confirmed = merging.quorum_core().primaries.confirmed(&merging.quorum, term)?;
        // Only local writes need the fence. The ordinary quorum covers merged ones.
        Some(if confirmed >= written { Lsn(u64::MAX) } else { confirmed })
    }

    /// Whether a reply can never be released, because its partition has a new primary.
    #[must_use]
    pub fn is_deposed(&self, quorum: WriteQuorum) -> bool {
        let is_over = |term| !self.merging.quorum_core().primaries.is_current(term);
        quorum.term.is_some_and(is_over) && !is_planted(Defect::UnfencedPrimary)
    }

    /// The number of keys from which a void record has been removed. Read it after a release
    /// position; see [`Replica::may_show_void`].
    #[inline]
    #[must_use]
    pub fn corrections(&self) -> u64 {
        self.keyspace.provisional().map_or(0, Provisional::corrections)
    }

    /// Whether a reply that has been held since there were `corrections` must not be released.
    #[must_use]
    pub fn may_show_void(&self, holders: Option<WriteQuorum>, corrections: u64) -> bool {
        let provisional = self.keyspace.provisional().filter(|it| it.corrections() != corrections);
        let Some(provisional) = provisional else { return false };
        if matches!(planted(), Some(Defect::ProvisionalRead | Defect::UnfencedPrimary)) {
            return false;
        }
        let partitions = holders.and_then(|holders| holders.shards).unwrap_or(Shards::ALL);
        self.merging.is_majority(self.merging.write_size(self, holders))
            && !provisional.corrected_since(corrections).among(partitions).is_empty()
    }

    /// The default read and write quorums. Both are 1 in single-leader mode.
    #[inline]
    #[must_use]
    pub fn quorums(&self) -> Quorums {
        match self.merging.is_enabled {
            true => self.settings.replication.quorums(self.merging.quorum.replicas()),
            false => Quorums { reads: 1, writes: 1 },
        }
    }
}
