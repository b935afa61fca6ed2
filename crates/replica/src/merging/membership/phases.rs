//! Decides when this node has completed the current phase of a membership change.

use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::{Epoch, VersionVector};
use trefoil_membership::table::{Phase, State, Table};

use crate::replica::Replica;
use crate::sync::lock;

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
        let merging = &replica.merging;
        if self.orphans_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            merging.watch_orphans(replica);
        }
        merging.quorum.set_placed(table.round.is_none());
        let awaits_slot = drain_feed(replica, table);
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
            Phase::Transfer => merging.is_placed(replica),
            Phase::Sync if awaits_slot => false,
            Phase::Sync => {
                // Acknowledgements are sent once they are durable, which `fsync everysec` delays.
                replica.log.want_sync();
                self.sync_point = self.sync_point.take().or_else(|| merging.sync_point(replica));
                merging.is_synced(replica, self.sync_point.as_ref()?)
            }
        };
        is_done.then_some(round.step)
    }
}

/// Returns true while this member is leaving and a slot of the changes feed needs its log. It then
/// closes the feed, so that its sync point covers the last acknowledgements and appends.
fn drain_feed(replica: &Replica, table: &Table) -> bool {
    let own = replica.replication.identity().node;
    let state = table.state_of(own);
    let round =
        table.round.as_ref().filter(|it| it.phase == Phase::Sync && state == State::Leaving);
    let is_reported = round.is_some_and(|round| !round.waiting.contains(&own));
    if round.is_none() || is_reported || !replica.replication.is_leading() {
        *lock(&replica.drained_at) = None;
        replica.is_feed_closed.store(is_reported || state == State::Removed, Relaxed);
        return false;
    }
    let last = replica.keyspace.sequencer().last_lsn();
    lock(&replica.drained_at).get_or_insert(last);
    let is_open = !replica.is_feed_closed.load(Relaxed) && replica.delaying_slot().is_some();
    replica.is_feed_closed.store(!is_open, Relaxed);
    is_open
}
