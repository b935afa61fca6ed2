//! A worker's per-turn cache of replication status, which keeps shared state off the read path.

use trefoil_clock::{EpochTable, Lsn, NodeId, Position};
use trefoil_replication::single_leader::is_lost;

use crate::replica::Replica;
use crate::single_leader::replication::LinkState;

/// The cached status. Followers refresh it in every turn, and leaders only to check a session.
#[derive(Default)]
pub struct FollowerView {
    /// The version of [`crate::single_leader::replication::Replication`] that the other fields were
    /// copied from.
    version: u64,
    /// The epoch history of the local log.
    pub epochs: EpochTable,
    /// The node to forward commands to, if the leader is known.
    pub leader: Option<NodeId>,
    /// The replication link is up.
    pub is_linked: bool,
    /// The last record that the leader is known to have.
    pub leader_end: Lsn,
    /// The last record visible to readers.
    pub applied: Lsn,
    /// The visible data is known to be committed.
    pub is_ready: bool,
    /// The send time of the newest probe whose answer is applied, on the monotonic clock, or 0.
    pub fresh_at_ms: u64,
}

impl FollowerView {
    /// Refreshes the cache. Call it inside the exclusive gate, so that the applied position can't
    /// decrease before the turn ends.
    pub fn refresh(&mut self, replica: &Replica) {
        let replication = &replica.replication;
        // An epoch is published before its records are applied, so in this order the table covers
        // `applied`.
        self.applied = replica.keyspace.sequencer().last_lsn();
        let version = replication.version();
        if version != self.version {
            self.version = version;
            self.epochs = replication.epochs();
            let link = replication.leader();
            self.leader = link.as_ref().and_then(|link| link.node);
            self.leader_end = link.as_ref().map_or(Lsn::ZERO, |link| link.end);
            self.is_linked = link.is_some_and(|link| link.state == LinkState::Streaming);
        }
        self.is_ready = replication.is_ready();
        self.fresh_at_ms = replication.fresh_at_ms();
    }

    /// Whether `seen` is on a diverged branch. An unknown later epoch does not count as diverged.
    pub fn has_lost(&self, seen: Position) -> bool {
        is_lost(seen, &self.epochs)
    }
}
