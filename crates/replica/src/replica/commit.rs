//! The commit condition: how far the log is durable and replicated enough for replies to leave.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{Lsn, Shards};
use trefoil_config::settings::Fsync;
use trefoil_replication::leaderless::Term;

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
    /// How a majority confirms that term.
    pub check: TermCheck,
}

/// How a reply learns that the term of its command had not ended.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TermCheck {
    /// A read barrier has preceded the command, so a majority confirms only the local writes.
    #[default]
    Writes,
    /// A majority confirms the record that the reply depends on, which is newer than the command.
    Record,
    /// The region that has forwarded the command is the rest of the majority, and holds the reply
    /// until it has confirmed it.
    ByCaller,
}

impl WriteQuorum {
    /// This level, in all local shards.
    #[must_use]
    pub fn of_level(word: u8) -> WriteQuorum {
        WriteQuorum { word: Some(word), shards: None, term: None, check: TermCheck::default() }
    }
}

impl Replica {
    /// The last record that the local log has written, and also synced if `fsync` is `always`.
    #[inline]
    #[must_use]
    pub fn acknowledged(&self) -> Lsn {
        match self.log.fsync() {
            Fsync::Always => self.log.durable(),
            Fsync::Everysec | Fsync::No => self.log.appended(),
        }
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
        let remote = self.merging.limit_release(self, remote, holders);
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
        let is_stalled = self.topology().merges()
            && (self.log.health() == LogHealth::Stalled || self.log.is_stalled());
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
        let fewest = self.merging.weakest_write_level().map(WriteQuorum::of_level);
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
        self.replication.gates() || self.merging.waits_for_acks()
    }
}
