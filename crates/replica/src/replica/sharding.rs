//! A replica's routing table in a sharded cluster.
//!
//! The control thread replaces the table when the cluster state changes. A migration replaces it
//! behind the exclusive gate, so no command runs on a table from before a freeze.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use trefoil_clock::ShardId;
use trefoil_cluster::sharding::{Phase, SlotTable};
use trefoil_cluster::state::ControlState;

use crate::peers::link::Hook;
use crate::sync::lock;
use crate::topology::SharedTopology;

/// The sharding state that a replica's threads share.
#[derive(Default)]
pub struct Sharding {
    topology: Arc<SharedTopology>,
    table: Mutex<Option<Arc<SlotTable>>>,
    /// Called when the table has been replaced, so that the slot drivers are stepped at once.
    pub on_change: Hook,
    version: AtomicU64,
    shard: AtomicU32,
    /// Followers must sync what they receive now, because a migration waits for that.
    pub wants_flush: AtomicBool,
    /// A client with CLIENT TRACKING has read keys of another shard through this node.
    pub tracks_other_shards: AtomicBool,
}

impl Sharding {
    pub(super) fn new(topology: Arc<SharedTopology>) -> Sharding {
        Sharding { topology, ..Sharding::default() }
    }

    /// The routing table, or `None` in an unsharded cluster.
    #[must_use]
    pub fn table(&self) -> Option<Arc<SlotTable>> {
        lock(&self.table).clone()
    }

    /// Increases whenever the table is replaced. Read it before the table.
    #[inline]
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// This node's shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        ShardId(self.shard.load(Ordering::SeqCst))
    }

    /// Takes over the slot map, and returns whether the table has changed. The control thread calls
    /// it before it passes on any directive.
    pub fn set_state(&self, state: &ControlState, shard: ShardId) -> bool {
        self.shard.store(shard.0, Ordering::SeqCst);
        self.replace(|previous| SlotTable::new(state, shard, previous))
    }

    /// Enters a later phase of a migration. Does nothing if that migration is over.
    pub fn enter(&self, migration: u64, phase: Phase) {
        self.replace(|table| table?.enter(migration, phase).or_else(|| table.cloned()));
    }

    /// Replaces the table, and returns whether it has changed.
    fn replace(&self, next: impl FnOnce(Option<&SlotTable>) -> Option<SlotTable>) -> bool {
        let mut table = lock(&self.table);
        let next = next(table.as_deref());
        if next.as_ref() == table.as_deref() {
            return false;
        }
        *table = next.map(Arc::new);
        self.topology.on_slot_table(table.is_some());
        self.version.fetch_add(1, Ordering::SeqCst);
        drop(table);
        self.on_change.call();
        true
    }
}
