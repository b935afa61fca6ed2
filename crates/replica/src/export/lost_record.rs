//! Tells a failover from a disk rollback, when a backup has a committed record that the leader
//! lacks.
//!
//! A rollback also resets what the nodes have stored about their past. The evidence is therefore
//! limited to what has happened since the record was written.

use trefoil_clock::{Hlc, Position};
use trefoil_log::{DivergedName, list_diverged};

use crate::Replica;

/// A committed record of an earlier epoch that is not in this leader's log.
#[derive(Clone, Copy, Debug)]
pub struct LostRecord {
    /// Its epoch and LSN.
    pub position: Position,
    /// Its timestamp.
    pub hlc: Hlc,
    /// This node is known to have had it in its log.
    pub is_own: bool,
}

impl LostRecord {
    /// Whether a failover explains the loss. Otherwise a disk may have been rolled back or copied.
    #[must_use]
    pub fn is_lost_in_failover(&self, replica: &Replica) -> bool {
        let Some(view) = replica.control_plane.view().filter(|it| it.state.is_managed()) else {
            // An operator has promoted this node, whatever it had.
            return !self.is_own || self.was_truncated(replica);
        };
        // The disk of a running process has not been replaced.
        let has_missed_it = !self.is_own && replica.backup.started_ms() <= self.hlc.millis();
        !view.state.has_all_writes_since(view.shard, self.position.epoch)
            && (has_missed_it || self.was_truncated(replica))
    }

    /// Whether this node has discarded the record in order to follow another leader.
    fn was_truncated(&self, replica: &Replica) -> bool {
        let Position { epoch, lsn } = self.position;
        let has_it = |it: &DivergedName| it.epoch == epoch && (it.first..=it.last).contains(&lsn);
        let disk = crate::single_leader::diverged::disk(&replica.settings).ok();
        disk.and_then(|disk| list_diverged(&disk).ok()).is_some_and(|it| it.iter().any(has_it))
    }
}
