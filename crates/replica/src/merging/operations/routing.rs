//! The state by which workers route and admit commands.

use trefoil_clock::{RegionId, Shards};
use trefoil_config::settings::Quorums;
use trefoil_replication::leaderless::{Term, Watermarks};
use trefoil_store::crdt::Terms;

use crate::merging::state::{Merging, Pressure, QueueChanges};

impl Merging {
    /// The quorum core's results, which are read without a lock. Only code in a `merging` folder
    /// may use them; `cargo xtask tidy` checks that.
    #[inline]
    #[must_use]
    pub fn quorum_marks(&self) -> &Watermarks {
        &self.quorum
    }

    /// The number of replicas of each key.
    #[inline]
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.quorum.replicas()
    }

    /// The quorum size that a consistency level means now.
    #[inline]
    #[must_use]
    pub fn quorum_size(&self, level: u8) -> u8 {
        self.quorum.size(level)
    }

    /// The partitions that this node serves. Without `n`, all keys are in the common one.
    #[inline]
    #[must_use]
    pub fn served(&self) -> Shards {
        self.quorum.served()
    }

    /// Whether a peer has reported that it cannot run writes.
    #[must_use]
    pub fn is_stalled_peer(&self, peer: RegionId) -> bool {
        self.quorum.is_stalled(peer)
    }

    /// The terms that this node has won, for the writes of a conditional command.
    #[must_use]
    pub fn won_terms(&self) -> Terms {
        self.quorum_core().primaries.won()
    }

    /// The partitions of which this node is the primary.
    #[must_use]
    pub fn led_partitions(&self) -> Shards {
        self.quorum_core().primaries.active()
    }

    /// Whether this node is still the primary in `term`.
    #[must_use]
    pub fn is_active(&self, term: Term) -> bool {
        self.quorum_core().primaries.is_active(term)
    }

    /// How often this node has stepped down as a primary.
    #[inline]
    #[must_use]
    pub fn step_downs(&self) -> u64 {
        self.quorum.step_downs()
    }

    /// Estimates how many of a million reads miss a write acknowledged `after_ms` ago.
    #[must_use]
    pub fn stale_reads(&self, quorums: Quorums, after_ms: u64) -> Option<u64> {
        self.quorum_core().stale_reads(quorums, after_ms)
    }

    /// Write admission while CRDT metadata exceeds `maxmemory`.
    #[inline]
    #[must_use]
    pub fn pressure(&self) -> &Pressure {
        &self.pressure
    }

    /// When other members last changed the keys that clients can block on.
    #[must_use]
    pub fn queue_changes(&self) -> &QueueChanges {
        &self.queue_changes
    }
}
