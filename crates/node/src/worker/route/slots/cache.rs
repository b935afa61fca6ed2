//! A worker's copy of the routing table.

use std::collections::BTreeMap;
use std::sync::Arc;

use trefoil_clock::ShardId;
use trefoil_cluster::sharding::{Holdings, SlotTable};
use trefoil_cluster::state::SlotSet;
use trefoil_replica::regions::Home;
use trefoil_replica::slots::stored_holdings;
use trefoil_store::catalog::Namespace;

use crate::mail::Mail;
use crate::waiters::State;
use crate::worker::{Prepared, Worker};

/// The table, and what a worker derives from it.
#[derive(Default)]
pub(in crate::worker) struct SlotCache {
    /// `None` in an unsharded cluster.
    pub(in crate::worker) table: Option<Arc<SlotTable>>,
    /// The owned slots whose data this node has.
    pub(super) readable: SlotSet,
    /// The leader of each shard.
    pub(in crate::worker) homes: BTreeMap<ShardId, Arc<Home>>,
    version: u64,
    /// On a follower: the version of its holdings.
    holdings_version: Option<u64>,
    lacks_map: bool,
}

impl Worker {
    /// Whether a command needs more than a look at its only key's slot to be routed.
    #[inline]
    pub(in crate::worker) fn needs_routing(&self, prepared: &Prepared) -> bool {
        let Some(table) = &self.slots.table else { return false };
        table.closed.is_some() || !prepared.hash.is_some_and(|hash| table.serves(hash.slot()))
    }

    /// The version of the table that this worker routes by.
    #[inline]
    #[must_use]
    pub fn slots_version(&self) -> u64 {
        self.slots.version
    }

    /// Whether the table or a follower's holdings have changed since they were loaded.
    #[inline]
    pub(in crate::worker) fn are_slots_stale(&self) -> bool {
        (self.node.sharding.version(), self.holdings_version())
            != (self.slots.version, self.slots.holdings_version)
    }

    /// Whether a follower's log has released slots, although its control plane does not know of any
    /// shards yet.
    pub(in crate::worker) fn lacks_slot_map(&self) -> bool {
        self.slots.lacks_map
    }

    fn holdings_version(&self) -> Option<u64> {
        self.writer.following_ms.map(|_| self.node.keyspace.catalog().version(Namespace::Slots))
    }

    /// Reloads the table if it is stale. Call it after entering the gate and reading the role.
    #[inline]
    pub(in crate::worker) fn refresh_slots(&mut self) {
        if self.are_slots_stale() {
            self.load_slots();
        }
    }

    #[cold]
    fn load_slots(&mut self) {
        let (version, holdings_version) = (self.node.sharding.version(), self.holdings_version());
        let table = self.node.sharding.table();
        let holdings = holdings_version.and_then(|_| stored_holdings(&self.node.keyspace));
        let readable = table.as_ref().map(|table| match holdings_version {
            None => table.owned,
            Some(_) => table.readable(holdings.unwrap_or(Holdings::initial(table.own))),
        });
        let lacks_map = table.is_none()
            && holdings.is_some_and(|holdings| holdings.slots != SlotSet::ALL)
            && self.node.control_plane.is_managed();
        let homes = table.iter().flat_map(|table| &table.leaders);
        let homes = homes.map(|(shard, leader)| (*shard, Arc::new(Home::from(leader)))).collect();
        self.writer.hidden = readable.map(|slots| SlotSet::ALL.without(slots).bits());
        let held = table.as_ref().filter(|table| table.is_holding());
        self.writer.frozen =
            held.and_then(|it| it.migration.as_ref()).map_or(0..0, |it| it.groups.clone());
        let readable = readable.unwrap_or(SlotSet::ALL);
        self.slots = SlotCache { table, readable, homes, version, holdings_version, lacks_map };
        // These clients run their commands again, and are then held or sent to the new owner.
        for waiter in self.node.waiters.all() {
            if !self.serves_keys(waiter.request.entry, waiter.request.args())
                && waiter.claim(State::Withdrawn)
            {
                self.node.post.post(waiter.address.worker, Mail::Resume(waiter.address));
            }
        }
    }
}
