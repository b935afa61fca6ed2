//! The commands that a region or leaderless node must refuse.

use std::sync::atomic::Ordering::SeqCst;

use trefoil_clock::Lsn;
use trefoil_commands::{Flags, Spec};
use trefoil_config::region_map::Participation;

use crate::merging::state::Regions;
use crate::replica::Replica;

const JOINS: &str =
    "LOADING this new region or replica is waiting for its initial sync; see REPLICATION LAG";

impl Regions {
    /// Whether this member is new and still waits for its initial state transfer.
    #[must_use]
    pub fn is_joining(&self, replica: &Replica) -> bool {
        let joins = &replica.settings.replication.region_joins;
        // A sharded node forwards commands until it has imported their shards.
        if !joins.load(SeqCst) || self.map().copies().is_some() {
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

/// The error reply of a member that is joining, leaving or removed.
#[cold]
fn refusal_in_transit(replica: &Replica, regions: &Regions, spec: &Spec) -> Option<&'static str> {
    const LEAVING: &str = "MISCONF this node is being removed from the cluster; use another node";
    const REMOVED: &str = "MISCONF this node was removed from the cluster; use another node";
    let (map, flags) = (regions.map(), spec.flags);
    // A shard's quorums grow while it moves, which makes serving it safe. A quorum of one does not.
    let is_sole = map.copies() == Some(1);
    let lacks_catalog =
        || replica.keyspace.clock().ends().all(|end| end.origin.region() == map.own());
    match map.participation() {
        _ if !flags.has_any(Flags::WRITE | Flags::READONLY | Flags::CATALOG) => None,
        Participation::Active => None,
        Participation::Joining => (is_sole || lacks_catalog()).then_some(JOINS),
        // The member stays until its slots have advanced.
        Participation::Leaving
            if matches!(spec.name, "read" | "slot" | "changes.append")
                && !replica.is_feed_closed.load(SeqCst) =>
        {
            None
        }
        Participation::Leaving => {
            (is_sole || map.copies().is_none() || flags.has(Flags::CATALOG)).then_some(LEAVING)
        }
        Participation::Removed => Some(REMOVED),
    }
}

/// Returns the error reply if the command can't run now.
pub fn refusal(replica: &Replica, regions: &Regions, spec: &Spec) -> Option<&'static str> {
    const CLOCK: &str = "MISCONF this node's log has timestamps in the future, so its writes cannot \
         replicate; REPLICATION CLOCK shows what to do";
    const LOST: &str = "MISCONF this node has lost data, so its writes cannot replicate; restore its \
         disk, or add it again under a new name";
    const SWAP: &str = "ERR databases cannot be swapped in multi-leader or leaderless mode";
    let writes = spec.flags.has_any(Flags::WRITE | Flags::CATALOG);
    match spec.name {
        _ if (writes || spec.flags.has(Flags::READONLY)) && regions.is_joining(replica) => {
            Some(JOINS)
        }
        "swapdb" => Some(SWAP),
        _ if regions.map().participation() != Participation::Active
            && let Some(text) = refusal_in_transit(replica, regions, spec) =>
        {
            Some(text)
        }
        _ if writes && regions.has_lost_data() && replica.replication.is_leading() => Some(LOST),
        _ if writes && replica.are_stamps_ahead() => Some(CLOCK),
        _ => None,
    }
}
