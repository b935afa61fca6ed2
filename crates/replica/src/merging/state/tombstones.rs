//! Paces the search for tombstones during an outage, because each step holds the merge lock.

use trefoil_store::Keyspace;
use trefoil_store::crdt::Horizon;
use trefoil_store::txn::{PURGE_VISITS_MAX, PurgeCursor, PurgeStep, Writer, purge_tombstones};

/// The pause after a step: while there is a backlog, and otherwise.
const BUSY_MS: u64 = 2;
const IDLE_MS: u64 = 100;
/// There is a backlog while at least one in this many keys with metadata can be purged.
const BACKLOG_ONE_IN: usize = 16;

/// The cursor and the timer of the search.
#[derive(Default)]
pub(crate) struct Tombstones {
    cursor: PurgeCursor,
    stepped_ms: u64,
    pause_ms: u64,
}

impl Tombstones {
    /// Whether a backlog needs a step before the next progress report.
    pub(crate) fn is_urgent(&self, wall_ms: u64) -> bool {
        self.pause_ms == BUSY_MS && self.is_due(wall_ms)
    }

    pub(crate) fn is_due(&self, wall_ms: u64) -> bool {
        wall_ms.abs_diff(self.stepped_ms) >= self.pause_ms
    }

    /// Takes a step, unless there is no outage and thus no `horizon`. The caller holds the shared
    /// side of the exclusive gate.
    pub(crate) fn step(
        &mut self,
        keyspace: &Keyspace,
        writer: &mut Writer,
        horizon: Option<&Horizon>,
        wall_ms: u64,
    ) {
        writer.now_ms = wall_ms;
        let step = horizon.map(|it| purge_tombstones(keyspace, writer, it, &mut self.cursor));
        let PurgeStep { visited, purged, is_complete } = step.unwrap_or_default();
        self.stepped_ms = wall_ms;
        self.pause_ms = match !is_complete && purged * BACKLOG_ONE_IN > visited {
            true => BUSY_MS,
            // One large collection can exceed a step's limit many times.
            false => IDLE_MS * (visited / PURGE_VISITS_MAX + 1) as u64,
        };
    }
}
