//! The commands that a region or leaderless node must refuse.

use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::Lsn;
use trefoil_commands::{Flags, Spec};
use trefoil_config::region_map::Participation;
use trefoil_wire::refusal::Refusal;

use crate::merging::state::Merging;
use crate::replica::Replica;

impl Merging {
    /// Whether this member is new and still waits for its initial state transfer.
    #[must_use]
    pub fn is_joining(&self, replica: &Replica) -> bool {
        let joins = &replica.settings.replication.region_joins;
        // A sharded node forwards commands until it has imported their shards.
        if !joins.load(SeqCst) || !self.is_enabled || self.map().copies().is_some() {
            return false;
        }
        let clock = replica.keyspace.clock();
        let waits = clock.ends().all(|end| end.origin.region() == self.map().own());
        if !waits {
            self.sync_barrier.fetch_max(replica.keyspace.sequencer().last_lsn().0, SeqCst);
            joins.store(false, SeqCst);
        }
        waits
    }

    /// Returns the refusal if the command can't run now.
    #[must_use]
    pub fn refusal(&self, replica: &Replica, spec: &Spec) -> Option<Refusal> {
        let writes = spec.flags.has_any(Flags::WRITE | Flags::CATALOG);
        // Peers also reject a leader that was deposed while it was cut off, which has lost nothing.
        let is_current_leader =
            || replica.replication.is_leading() && replica.control_plane.lease.holds();
        match spec.name {
            _ if !self.is_enabled => None,
            _ if (writes || spec.flags.has(Flags::READONLY)) && self.is_joining(replica) => {
                Some(Refusal::Joining)
            }
            "swapdb" => Some(Refusal::SwapWhileMerging),
            _ if self.map().participation() != Participation::Active
                && let Some(refusal) = refusal_in_transit(replica, self, spec) =>
            {
                Some(refusal)
            }
            _ if writes && self.has_lost_data() && is_current_leader() => Some(Refusal::LostData),
            _ if writes && replica.are_stamps_ahead() => Some(Refusal::StampsAhead),
            _ => None,
        }
    }

    /// Whether [`Merging::refusal`] may refuse a command on one key.
    #[inline]
    #[must_use]
    pub fn may_refuse(&self, replica: &Replica, is_write: bool) -> bool {
        self.is_joining(replica)
            || self.map().participation() != Participation::Active
            || (is_write && (self.has_lost_data() || replica.are_stamps_ahead()))
    }

    /// The newest of the records up to `end` that peers may receive.
    ///
    /// A member sends only synced records until its initial sync, and each change of its shards, is
    /// on disk. A power failure could otherwise take it back to a state that its peers have seen it
    /// leave. They could not tell that from a lost disk, and would refuse it for good.
    pub(crate) fn limit_to_sync_barrier(&self, replica: &Replica, end: Lsn) -> Lsn {
        let durable = replica.log.durable();
        if !self.is_joining(replica)
            && durable.0 >= self.sync_barrier.load(SeqCst)
            && !replica.ships_only_synced()
        {
            return end;
        }
        if end > durable {
            replica.log.want_sync();
        }
        end.min(durable)
    }

    /// Runs `write`, whose records must be on disk before peers receive them. The caller holds the
    /// merge lock.
    pub(crate) fn with_sync_barrier(&self, replica: &Replica, write: impl FnOnce()) {
        self.sync_barrier.store(u64::MAX, SeqCst);
        write();
        self.sync_barrier.store(replica.keyspace.sequencer().last_lsn().0, SeqCst);
    }
}

/// The refusal of a member that is joining, leaving or removed.
#[cold]
fn refusal_in_transit(replica: &Replica, merging: &Merging, spec: &Spec) -> Option<Refusal> {
    let (map, flags) = (merging.map(), spec.flags);
    // A shard's quorums grow while it moves, which makes serving it safe. A quorum of one does not.
    let is_sole = map.copies() == Some(1);
    let lacks_catalog =
        || replica.keyspace.clock().ends().all(|end| end.origin.region() == map.own());
    match map.participation() {
        _ if !flags.has_any(Flags::WRITE | Flags::READONLY | Flags::CATALOG) => None,
        Participation::Active => None,
        Participation::Joining => (is_sole || lacks_catalog()).then_some(Refusal::Joining),
        // The member stays until its slots have advanced.
        Participation::Leaving
            if matches!(spec.name, "read" | "slot" | "changes.append")
                && !replica.is_feed_closed.load(SeqCst) =>
        {
            None
        }
        Participation::Leaving => (is_sole || map.copies().is_none() || flags.has(Flags::CATALOG))
            .then_some(Refusal::BeingRemoved),
        Participation::Removed => Some(Refusal::Removed),
    }
}
