//! A worker's copy of the routing table.

use std::sync::Arc;

use trefoil_clock::{ShardId, SortedMap};
use trefoil_cluster::sharding::{Holdings, SlotTable};
use trefoil_cluster::state::SlotSet;
use trefoil_commands::Traits;
use trefoil_replica::merging::state::Endpoint;
use trefoil_replica::single_leader::slots::stored_holdings;
use trefoil_store::KeyHash;
use trefoil_store::catalog::Namespace;
use trefoil_store::slot::slot_of;
use trefoil_wire::Args;

use super::Executor;
use crate::mail::Mail;
use crate::table::Entry;
use crate::waiters::State;

/// The table, and what a worker derives from it.
#[derive(Default)]
pub(crate) struct SlotCache {
    /// `None` in an unsharded cluster.
    pub(crate) table: Option<Arc<SlotTable>>,
    /// The owned slots whose data this node has.
    pub(crate) readable: SlotSet,
    /// The leader of each shard.
    pub(crate) endpoints: SortedMap<ShardId, Arc<Endpoint>>,
    version: u64,
    /// On a follower: the version of its holdings.
    holdings_version: Option<u64>,
    lacks_map: bool,
}

/// The slot of each key or shard channel. SUNSUBSCRIBE has none: it works on any node.
pub(crate) fn slots<'a>(entry: &Entry, args: Args<'a>) -> impl Iterator<Item = u16> + use<'a> {
    let specs = if entry.has(Traits::ANY_NODE) { &[] } else { entry.spec.keys };
    specs.iter().flat_map(move |keys| keys.indexes(args)).map(move |at| slot_of(args.get(at)))
}

impl SlotCache {
    /// Whether a command needs more than a look at its only key's slot to be routed.
    #[inline]
    pub(crate) fn needs_routing(&self, only_key: Option<KeyHash>) -> bool {
        let Some(table) = &self.table else { return false };
        table.closed.is_some() || !only_key.is_some_and(|hash| table.serves(hash.slot()))
    }

    /// Whether a follower's log has released slots, although its control plane does not know of any
    /// shards yet.
    pub(crate) fn lacks_map(&self) -> bool {
        self.lacks_map
    }

    /// Whether this node may access all keys of a command now. True in an unsharded cluster.
    pub(crate) fn serves_keys(&self, entry: &Entry, args: Args<'_>) -> bool {
        self.table.as_ref().is_none_or(|table| {
            slots(entry, args).all(|slot| table.serves(slot) && self.readable.has_slot(slot))
        })
    }
}

impl Executor {
    /// The table that commands are routed by. It stays the same while the worker is in the gate.
    #[inline]
    pub(crate) fn slots(&self) -> &SlotCache {
        &self.slots
    }

    /// Whether this node stores only some of the keys: in leaderless mode with `n`, or with shards.
    pub(crate) fn is_partitioned(&self) -> bool {
        self.slots.table.is_some() || self.replica.topology().has_partitions()
    }

    /// The version of the table that this worker routes by.
    #[inline]
    #[must_use]
    pub fn slots_version(&self) -> u64 {
        self.slots.version
    }

    /// Whether the table or a follower's holdings have changed since they were loaded.
    #[inline]
    pub(super) fn are_slots_stale(&self) -> bool {
        (self.replica.sharding.version(), self.holdings_version())
            != (self.slots.version, self.slots.holdings_version)
    }

    fn holdings_version(&self) -> Option<u64> {
        self.writer.following_ms.map(|_| self.replica.keyspace.catalog().version(Namespace::Slots))
    }

    /// Reloads the table if it is stale. Call it after entering the gate and reading the role.
    #[inline]
    pub(super) fn refresh_slots(&mut self) {
        if self.are_slots_stale() {
            self.load_slots();
        }
    }

    #[cold]
    fn load_slots(&mut self) {
        let (version, holdings_version) =
            (self.replica.sharding.version(), self.holdings_version());
        let table = self.replica.sharding.table();
        let holdings = holdings_version.and_then(|_| stored_holdings(&self.replica.keyspace));
        let readable = table.as_ref().map(|table| match holdings_version {
            None => table.owned,
            Some(_) => table.readable(holdings.unwrap_or(Holdings::initial(table.own))),
        });
        let lacks_map = table.is_none()
            && holdings.is_some_and(|holdings| holdings.slots != SlotSet::ALL)
            && self.replica.topology().is_managed();
        let endpoints = table.iter().flat_map(|table| &table.leaders);
        let endpoints =
            endpoints.map(|(shard, leader)| (*shard, Arc::new(Endpoint::from(leader)))).collect();
        self.writer.hidden = readable.map(|slots| SlotSet::ALL.without(slots).bits());
        let held = table.as_ref().filter(|table| table.is_holding());
        self.writer.frozen =
            held.and_then(|it| it.migration.as_ref()).map_or(0..0, |it| it.groups.clone());
        let readable = readable.unwrap_or(SlotSet::ALL);
        self.slots = SlotCache { table, readable, endpoints, version, holdings_version, lacks_map };
        self.withdraw_unserved_clients();
    }

    /// Makes the clients that are blocked on keys of others run their commands again. They are then
    /// held or sent to the new owner.
    pub(in crate::worker) fn withdraw_unserved_clients(&self) {
        for waiter in self.node.waiters.all() {
            let entry = waiter.request.entry;
            let is_closed =
                self.replica.is_fenced() || (self.replica.is_importing() && entry.surely_writes());
            if (is_closed
                || !self.serves_keys(waiter.db, entry, waiter.request.args(), waiter.term))
                && waiter.claim(State::Withdrawn)
            {
                self.node.post.post(waiter.address.worker, Mail::Resume(waiter.address));
            }
        }
    }
}
