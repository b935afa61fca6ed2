//! The commands that a region or leaderless node must refuse.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{Flags, Spec};

use crate::regions::Regions;
use crate::replica::Replica;

impl Regions {
    /// Whether this member is new and still waits for its initial state transfer.
    #[must_use]
    pub fn is_joining(&self, replica: &Replica) -> bool {
        let joins = &replica.settings.replication.region_joins;
        // A sharded node forwards commands until it has imported their shards.
        if !joins.load(Relaxed) || self.map().copies().is_some() {
            return false;
        }
        let clock = replica.keyspace.clock();
        let waits = clock.ends().all(|end| end.origin.region() == self.map().own());
        joins.store(waits, Relaxed);
        waits
    }
}

/// Returns the error reply if the command can't run now.
pub fn refusal(replica: &Replica, regions: &Regions, spec: &Spec) -> Option<&'static str> {
    const JOINS: &str =
        "LOADING this new region or replica is waiting for its initial sync; see REPLICATION LAG";
    const CLOCK: &str = "MISCONF this node's clock is ahead of most of its peers, so writes are refused until \
         it is corrected; REPLICATION LAG shows the offset";
    const LOST: &str = "MISCONF this node has lost data, so its writes cannot replicate; restore its \
         disk, or add it again under a new name";
    const SWAP: &str = "ERR databases cannot be swapped in multi-leader or leaderless mode";
    let writes = spec.flags.has_any(Flags::WRITE | Flags::CATALOG);
    match spec.name {
        _ if (writes || spec.flags.has(Flags::READONLY)) && regions.is_joining(replica) => {
            Some(JOINS)
        }
        "swapdb" => Some(SWAP),
        _ if writes && regions.has_lost_data() => Some(LOST),
        _ if writes && regions.is_fenced.load(Relaxed) => Some(CLOCK),
        _ => None,
    }
}
