//! The commit condition: how far the log is durable and replicated enough for replies to leave.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, Shards};
use trefoil_config::settings::{Fsync, Quorums};
use trefoil_membership::table::Mode;
use trefoil_replication::leaderless::Term;
use trefoil_store::crdt::Provisional;

use super::Replica;
use crate::storage::wal::LogHealth;

/// The replicas that must acknowledge a record before a reply is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteQuorum {
    /// The quorum size, as an index into [`trefoil_config::settings::QUORUMS`]. `None` uses the
    /// keyspace's policy.
    pub word: Option<u8>,
    /// The shards that each need a quorum, or `None` for all local shards.
    pub shards: Option<Shards>,
    /// The term in which a conditional command ran on its shard's primary.
    pub term: Option<Term>,
}

impl Replica {
    /// The bound that fencing puts on a conditional command's reply; `None` once `term` is over.
    #[must_use]
    pub fn confirmed(&self, term: Term) -> Option<Lsn> {
        if is_planted(Defect::UnfencedPrimary) {
            return Some(Lsn(u64::MAX));
        }
        let regions = self.regions.as_ref()?;
        let last_writes = self.keyspace.written();
        let written = term.shards.iter().map(|shard| last_writes.of(shard)).max()?;
        let confirmed = regions.quorum_core().primaries.confirmed(&regions.quorum, term)?;
        // Only local writes need the fence. The ordinary quorum covers merged ones.
        Some(if confirmed >= written { Lsn(u64::MAX) } else { confirmed })
    }

    /// Whether a reply can never be released, because its shard has a new primary.
    #[must_use]
    pub fn is_deposed(&self, quorum: WriteQuorum) -> bool {
        quorum.term.is_some_and(|term| self.confirmed(term).is_none())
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
        let regions = self.regions.as_ref().filter(|_| self.corrections() != corrections);
        let Some((regions, provisional)) = regions.zip(self.keyspace.provisional()) else {
            return false;
        };
        let said = holders.and_then(|holders| Some(regions.quorum.size(holders.word?)));
        let shards = holders.and_then(|holders| holders.shards).unwrap_or(Shards::ALL);
        regions.is_majority(said.unwrap_or_else(|| self.quorums().writes))
            && !provisional.corrected_since(corrections).among(shards).is_empty()
    }

    /// The last record that the local log has written, and also synced if `fsync` is `always`.
    #[inline]
    #[must_use]
    pub fn acknowledged(&self) -> Lsn {
        match self.log.fsync() {
            Fsync::Always => self.log.durable(),
            Fsync::Everysec | Fsync::No => self.log.appended(),
        }
    }

    /// The default read and write quorums. Both are 1 in single-leader mode.
    #[must_use]
    pub fn quorums(&self) -> Quorums {
        match &self.regions {
            None => Quorums { reads: 1, writes: 1 },
            Some(regions) => self.settings.replication.quorums(regions.quorum.replicas()),
        }
    }

    /// Whether the member table or the default quorums make this a leaderless cluster.
    #[must_use]
    pub fn has_leaderless_mode(&self) -> bool {
        let Quorums { reads, writes } = self.quorums();
        let mode = self.control_plane.live.view().map(|view| view.table.mode);
        self.regions.is_some() && (mode == Some(Mode::Leaderless) || reads.max(writes) > 1)
    }

    /// The release position: replies that depend only on records up to it may be sent.
    #[inline]
    #[must_use]
    pub fn released(&self) -> Lsn {
        self.released_by(None)
    }

    /// The release position for a given write quorum. `None` uses the keyspace's policy for all
    /// local shards.
    #[inline]
    #[must_use]
    pub fn released_by(&self, holders: Option<WriteQuorum>) -> Lsn {
        if !self.control_plane.lease.holds() {
            return Lsn::ZERO;
        }
        let remote = self.replication.remote();
        // A follower exposes only records that its leader has already released.
        let regions = self.regions.as_ref().filter(|_| self.replication.is_leading());
        let remote = regions.map_or(remote, |regions| {
            let said = holders.and_then(|holders| Some(regions.quorum.size(holders.word?)));
            let shards = holders.and_then(|holders| holders.shards);
            let shards = shards.unwrap_or_else(|| regions.quorum.served());
            let replicas = said.unwrap_or_else(|| self.quorums().writes);
            let remote = holders
                .and_then(|it| it.term)
                .map_or(remote, |term| remote.min(self.confirmed(term).unwrap_or(Lsn::ZERO)));
            let held = regions.quorum.released(replicas.into(), shards, || self.keyspace.written());
            // Read last: a record is listed as provisional before any command can see it.
            remote.min(held).min(regions.provisional_bound(self, replicas, shards))
        });
        if self.has_log() { self.released_by_log().min(remote) } else { remote }
    }

    /// The bound that the local log puts on replies. While it is stalled, reads may show the
    /// records that were merged after the last local write, because those are in their writers'
    /// logs.
    #[inline]
    fn released_by_log(&self) -> Lsn {
        if is_planted(Defect::ReplyBeforeWrite) {
            return Lsn(u64::MAX);
        }
        let logged = self.acknowledged();
        let is_stalled = self.regions.is_some() && self.log.health() == LogHealth::Stalled;
        if !is_stalled || !self.releases_on_write() {
            return logged;
        }
        let written = self.keyspace.written();
        if written.last() <= logged { logged.max(written.end) } else { logged }
    }

    /// False with `persistence no`.
    #[inline]
    fn has_log(&self) -> bool {
        self.settings.memcache.persistence.load(Relaxed)
    }

    /// Whether the local log's advance from `before` may have released any reply.
    #[must_use]
    pub fn lets_go(&self, before: Lsn) -> bool {
        let Some(regions) = &self.regions else { return self.released() > before };
        let holders = |word| WriteQuorum { word: Some(word), shards: None, term: None };
        let fewest = regions.quorum.weakest_write_level().map(holders);
        fewest.is_none_or(|fewest| self.released_by(Some(fewest)) > before)
    }

    /// The release position for replies from `role_generation`. Returns `None` if that generation
    /// has ended and the outcome of their records is unknown.
    #[inline]
    #[must_use]
    pub fn released_in(&self, role_generation: u64, holders: Option<WriteQuorum>) -> Option<Lsn> {
        // Read in this order, so that a position from the next role generation is never paired with
        // the old generation.
        let released = self.released_by(holders);
        (self.replication.role_generation() == role_generation).then_some(released)
    }

    /// A counter that changes whenever peers' acknowledgements may have released replies.
    #[must_use]
    pub fn releases(&self) -> u64 {
        self.regions.as_ref().map_or(0, |regions| regions.quorum.releases())
    }

    /// Whether replies wait for the log, other nodes or the lease. A follower shows only records
    /// that its leader has already written.
    #[inline]
    #[must_use]
    pub fn is_gated(&self) -> bool {
        self.has_log() && self.replication.is_leading()
            || self.log.fsync() == Fsync::Always
            || self.waits_for_others()
            || self.control_plane.lease.is_required()
    }

    /// Whether writing a record to the operating system is enough to release its reply.
    #[inline]
    #[must_use]
    pub fn releases_on_write(&self) -> bool {
        self.log.fsync() != Fsync::Always && !self.waits_for_others()
    }

    /// Whether replies wait for other nodes.
    #[inline]
    #[must_use]
    pub fn waits_for_others(&self) -> bool {
        self.replication.gates()
            || self.regions.as_ref().is_some_and(|regions| regions.quorum.waits_for_acks())
    }
}
