//! Detects that this node is unfit to lead, because its log or a worker makes no progress.
//!
//! A short stall does not count. One that outlasts a typical client timeout does.

use trefoil_clock::Lsn;
use trefoil_cluster::state::ResignReason;
use trefoil_replica::wal::LogHealth;

use crate::node::Node;

/// A log that cannot be written for this long is failing.
const DISK_STALL_MS: u64 = 2_000;
/// A worker whose event loop does not turn for this long is stalled.
const WORKER_STALL_MS: u64 = 5_000;

/// The progress of the log and the workers, as of the last check.
#[derive(Default)]
pub(super) struct Health {
    /// The end of the log.
    appended: Lsn,
    /// Since when the log has refused or not written its queued records.
    stuck_since_ms: Option<u64>,
    /// Each worker's turn counter, and when it last changed.
    turns: Vec<(i64, u64)>,
    problem: Option<ResignReason>,
}

impl Health {
    pub(super) fn is_healthy(&self) -> bool {
        self.problem.is_none()
    }

    /// Samples the node, and returns the reason why it should not lead, if there is one.
    pub(super) fn check(&mut self, node: &Node, now_ms: u64) -> Option<ResignReason> {
        let appended = node.log.appended();
        let moved = std::mem::replace(&mut self.appended, appended) != appended;
        let refuses = node.log.health() != LogHealth::Writing;
        let waits = node.log.bytes() > 0 && !moved;
        if refuses || waits {
            self.stuck_since_ms.get_or_insert(now_ms);
        } else {
            self.stuck_since_ms = None;
        }
        let stuck_ms = self.stuck_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        let stalled_ms = self.longest_turn_ms(node, now_ms);
        self.problem = match (stuck_ms, stalled_ms) {
            (stuck_ms, _) if stuck_ms >= DISK_STALL_MS => Some(ResignReason::SickDisk),
            (_, stalled_ms) if stalled_ms >= WORKER_STALL_MS => Some(ResignReason::StalledLoop),
            _ => None,
        };
        self.problem
    }

    fn longest_turn_ms(&mut self, node: &Node, now_ms: u64) -> u64 {
        self.turns.resize(node.workers, (-1, now_ms));
        let mut longest_ms = 0;
        for (worker, (seen, at_ms)) in self.turns.iter_mut().enumerate() {
            let turns = node.counters.traffic(worker).turns.get();
            if std::mem::replace(seen, turns) != turns {
                *at_ms = now_ms;
            }
            longest_ms = longest_ms.max(now_ms.saturating_sub(*at_ms));
        }
        longest_ms
    }
}
