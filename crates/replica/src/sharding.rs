//! A replica's routing table in a sharded cluster, and the holdings in its catalog.
//!
//! The control thread replaces the table when the cluster state changes. A migration replaces it
//! behind the exclusive gate, so no command runs on a table from before a freeze.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use trefoil_clock::ShardId;
use trefoil_cluster::sharding::{Holdings, Phase, SlotTable};
use trefoil_cluster::state::{ControlState, SlotSet};
use trefoil_store::Keyspace;
use trefoil_store::catalog::{Change, Namespace};

const HOLDINGS: &[u8] = b"holdings";

/// The sharding state that a replica's threads share.
#[derive(Default)]
pub struct Sharding {
    table: Mutex<Option<Arc<SlotTable>>>,
    changed: Condvar,
    version: AtomicU64,
    shard: AtomicU32,
    /// Followers must sync what they receive now, because a migration waits for that.
    pub wants_flush: AtomicBool,
    /// A client with CLIENT TRACKING has read keys of another shard through this node.
    pub tracks_other_shards: AtomicBool,
}

impl Sharding {
    fn lock(&self) -> MutexGuard<'_, Option<Arc<SlotTable>>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The routing table, or `None` in an unsharded cluster.
    #[must_use]
    pub fn table(&self) -> Option<Arc<SlotTable>> {
        self.lock().clone()
    }

    /// Whether the cluster is sharded.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.version() != 0 && self.lock().is_some()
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

    /// Waits until the version differs from `seen`, or for `timeout`.
    pub fn wait(&self, seen: u64, timeout: Duration) {
        drop(self.changed.wait_timeout_while(self.lock(), timeout, |_| self.version() == seen));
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
        let mut table = self.lock();
        let next = next(table.as_deref());
        if next.as_ref() == table.as_deref() {
            return false;
        }
        *table = next.map(Arc::new);
        self.version.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_all();
        true
    }
}

/// The holdings that a shard's leader has logged, if any.
#[must_use]
pub fn stored_holdings(keyspace: &Keyspace) -> Option<Holdings> {
    let bytes = keyspace.catalog().get(Namespace::Slots, HOLDINGS)?;
    let ([last_import, words @ ..], []) = bytes.as_chunks::<8>() else { return None };
    let words: [[u8; 8]; 16] = words.try_into().ok()?;
    let slots = SlotSet::of_bits(words.map(u64::from_le_bytes));
    Some(Holdings { slots, last_import: u64::from_le_bytes(*last_import) })
}

/// The change in [`Namespace::Slots`] that stores holdings, or removes them.
#[must_use]
pub fn holdings_change(holdings: Option<Holdings>) -> Change {
    let encode = |it: Holdings| {
        [it.last_import].into_iter().chain(it.slots.bits()).flat_map(u64::to_le_bytes).collect()
    };
    Change { name: HOLDINGS.into(), value: holdings.map(encode) }
}
