//! The locks under which remote records are merged.
//!
//! Partitions are causally independent, so receivers merge their usual records side by side, each
//! in a [`Lane`]. Everything else needs the [`Merger`] alone. A lane is taken under the merger's
//! lock and outlasts it, so the holder of that lock has only to wait for the running lanes.
//!
//! Invariants: the holder of a lane never waits for the merger; it queues its records for the log
//! before it leaves; it merges a record under the lock of the record's partition.

use std::sync::PoisonError;

use crossbeam_utils::CachePadded;
use trefoil_clock::{RegionId, SHARDS, ShardId};
use trefoil_replication::multi_leader::RemoteRun;
use trefoil_store::record::LogBatch;
use trefoil_store::txn::Writer;

use super::Merger;
use super::merger::remote_writer;
use crate::exclusive::GateHandle;
use crate::sync::{Mutex, MutexGuard};

/// What a thread needs to merge records beside others.
pub(crate) struct Lane {
    pub(crate) writer: Writer,
    /// An empty batch, kept for its capacity.
    pub(crate) spare: LogBatch,
    pub(crate) gate: GateHandle,
    pub(crate) remote_run: RemoteRun,
}

/// A writer's slots in the store's counters and in the exclusive gate.
#[derive(Clone, Copy)]
pub(crate) struct Slots {
    pub(crate) tally: usize,
    pub(crate) seat: usize,
}

pub(crate) struct MergeLocks {
    merger: Mutex<Merger>,
    lanes: Box<[CachePadded<Mutex<Lane>>]>,
    partitions: Box<[CachePadded<Mutex<()>>]>,
}

impl MergeLocks {
    pub(crate) fn new(merger: Slots, lanes: &[Slots]) -> MergeLocks {
        let lane = |&Slots { tally, seat }| Lane {
            writer: remote_writer(tally),
            spare: LogBatch::default(),
            gate: GateHandle::new(seat),
            remote_run: RemoteRun::default(),
        };
        MergeLocks {
            merger: Mutex::new(Merger::new(merger)),
            lanes: lanes.iter().map(lane).map(Mutex::new).map(CachePadded::new).collect(),
            partitions: (0..=SHARDS).map(|_| CachePadded::default()).collect(),
        }
    }

    /// The merger, while nothing else is merged.
    pub(crate) fn alone(&self) -> MutexGuard<'_, Merger> {
        let merger = self.beside_lanes();
        self.wait_for_lanes(&merger);
        merger
    }

    /// Like [`MergeLocks::alone`], but returns `None` instead of waiting.
    pub(crate) fn try_alone(&self) -> Option<MutexGuard<'_, Merger>> {
        let merger = self.merger.try_lock().ok()?;
        self.lanes.iter().all(|lane| lane.try_lock().is_ok()).then_some(merger)
    }

    /// The merger, for its state. The caller must not write until it has waited for the lanes.
    pub(crate) fn beside_lanes(&self) -> MutexGuard<'_, Merger> {
        lock(&self.merger)
    }

    /// Returns once no lane is in use. None is taken while the caller has the merger.
    pub(crate) fn wait_for_lanes(&self, _: &Merger) {
        self.lanes.iter().for_each(|lane| drop(lock(lane)));
    }

    /// A lane for the link from `peer`, unless the node has none.
    pub(crate) fn lane(&self, _: &Merger, peer: RegionId) -> Option<MutexGuard<'_, Lane>> {
        let free = self.lanes.iter().find_map(|lane| lane.try_lock().ok());
        free.or_else(|| Some(lock(&self.lanes[(peer.0 as usize).checked_rem(self.lanes.len())?])))
    }

    /// Keeps other lanes out of a partition.
    #[inline]
    pub(crate) fn partition(&self, partition: ShardId) -> Option<MutexGuard<'_, ()>> {
        self.partitions.get(partition.0 as usize).map(|it| lock(it))
    }

    /// Forgets the lanes' runs, because the log may have been truncated.
    pub(crate) fn end_runs(&self, _: &Merger) {
        self.lanes.iter().for_each(|lane| lock(lane).remote_run = RemoteRun::default());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
