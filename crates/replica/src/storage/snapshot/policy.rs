//! Triggers automatic snapshots: at the configured save points, or when the log outgrows the data
//! or the disk.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::Lsn;
use trefoil_config::SavePoint;

use crate::replica::Replica;
use crate::storage::snapshot::state::SnapshotStatus;
use crate::storage::wal::LogHealth;

/// The minimum interval between an attempt and the next automatic snapshot.
pub(super) const AGAIN_AFTER_MS: u64 = 5_000;
/// A log shorter than this replays too quickly to justify a snapshot.
const LOG_BYTES_MIN: u64 = 64 << 20;
const LOG_TO_DATA: u64 = 2;

/// Why a snapshot is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Due {
    /// A save point is reached.
    SavePoint(SavePoint),
    /// The log has grown by this many bytes since the last snapshot, far more than the data's size.
    LogBytes(u64),
    /// The log lacks room, and only a snapshot can release its oldest segment.
    DiskFull,
}

/// Records since the last valid snapshot.
#[must_use]
pub fn changes_since(replica: &Replica) -> u64 {
    replica.keyspace.sequencer().last_lsn().0.saturating_sub(replica.snapshots.covered().0)
}

/// Why a snapshot is due at `now_ms` (Unix milliseconds), if it is.
#[must_use]
pub fn due(replica: &Replica, now_ms: u64) -> Option<Due> {
    let status = &replica.snapshots;
    // The time may have moved back since the last snapshot.
    let rests = now_ms.abs_diff(status.last_attempt_ms()) < AGAIN_AFTER_MS;
    if status.in_progress() || rests { None } else { needed(replica, now_ms) }
}

/// Like [`due`], even if a snapshot is running or has just been attempted.
pub(crate) fn needed(replica: &Replica, now_ms: u64) -> Option<Due> {
    let status = &replica.snapshots;
    if !replica.settings.snapshots.load(Relaxed) {
        return None;
    }
    if let Some(point) = save_point(replica, status, now_ms) {
        return Some(Due::SavePoint(point));
    }
    if replica.log.health() == LogHealth::Refusing {
        let uncovered_bytes = replica.log.sealed_bytes_after(status.covered());
        if uncovered_bytes > 0 && uncovered_bytes == replica.log.sealed_bytes_after(Lsn::ZERO) {
            return Some(Due::DiskFull);
        }
    }
    let log_bytes = replica.log.bytes_logged().saturating_sub(status.covered_log_bytes());
    let outgrown = log_bytes > LOG_BYTES_MIN && log_bytes / LOG_TO_DATA > replica.keyspace.memory();
    outgrown.then_some(Due::LogBytes(log_bytes))
}

/// Whether a save point calls for another of the saves that `status` counts.
#[must_use]
pub fn save_point_reached(replica: &Replica, status: &SnapshotStatus, now_ms: u64) -> bool {
    now_ms.abs_diff(status.last_attempt_ms()) >= AGAIN_AFTER_MS
        && save_point(replica, status, now_ms).is_some()
}

fn save_point(replica: &Replica, status: &SnapshotStatus, now_ms: u64) -> Option<SavePoint> {
    let changes = replica.keyspace.sequencer().last_lsn().0.saturating_sub(status.covered().0);
    let seconds = (now_ms / 1_000).abs_diff(status.last_success_s());
    let points = replica.snapshots.save_points.read().unwrap_or_else(PoisonError::into_inner);
    points.iter().find(|point| seconds >= point.seconds && changes >= point.changes.max(1)).copied()
}
