//! Decides when this node has completed the current phase of a membership change.

use trefoil_clock::{Epoch, VersionVector};
use trefoil_membership::table::{Phase, Table};

use crate::replica::Replica;

/// The time that peers get to report the last records that they received from a removed member.
const ORPHAN_DELAY_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Phases {
    /// The step and the local epoch to which `sync_point` belongs.
    current: Option<(u64, Epoch)>,
    sync_point: Option<VersionVector>,
    orphans_at_ms: Option<u64>,
}

impl Phases {
    /// Returns the phase's step once it is complete here. `table` must be durable and in force.
    pub(super) fn poll(&mut self, replica: &Replica, table: &Table, now_ms: u64) -> Option<u64> {
        let regions = replica.regions.as_ref()?;
        if self.orphans_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            regions.watch_orphans(replica);
        }
        regions.quorum.set_placed(table.round.is_none());
        let round = table.round.as_ref()?;
        let current = (round.step, replica.replication.epoch());
        if self.current.replace(current) != Some(current) {
            self.sync_point = None;
            self.orphans_at_ms =
                (round.phase != Phase::Install).then_some(now_ms + ORPHAN_DELAY_MS);
        }
        let is_done = match round.phase {
            Phase::Install => true,
            _ if !replica.replication.is_leading() || !replica.control_plane.lease.holds() => false,
            Phase::Transfer => regions.is_placed(replica),
            Phase::Sync => {
                // Acknowledgements are sent once they are durable, which `fsync everysec` delays.
                replica.log.want_sync();
                self.sync_point = self.sync_point.take().or_else(|| regions.sync_point(replica));
                regions.is_synced(replica, self.sync_point.as_ref()?)
            }
        };
        is_done.then_some(round.step)
    }
}
