//! Decides which [`super::WalReceiver`]s a node has.

use trefoil_clock::{RegionId, SortedSet};

use super::inbound::next_tick_us;
use crate::peers::link::Now;
use crate::replica::Replica;

/// Asks for one receiver for each peer that the member map has or gains. A receiver finishes by
/// itself when its peer is removed, and a replica id is never used again.
pub struct ReceiverSet {
    started: SortedSet<RegionId>,
    deadline_us: Option<u64>,
}

impl Default for ReceiverSet {
    fn default() -> ReceiverSet {
        ReceiverSet { started: SortedSet::new(), deadline_us: Some(0) }
    }
}

impl ReceiverSet {
    /// Returns the peers for which the caller must start a receiver.
    pub fn step(&mut self, replica: &Replica, now: Now) -> Vec<RegionId> {
        self.deadline_us = None;
        let merging = &replica.merging;
        if !merging.is_enabled {
            return Vec::new();
        }
        let map = merging.map();
        // Changing or confirming a home must not wait for a receiver that is dialing.
        merging.tick_homes(replica, now.wall_ms);
        merging.tick_passes(replica, now);
        let is_at_rest = match map.others().next() {
            // Receivers run the timers, but a sole member has none.
            None => merging.tick(replica, now.wall_ms),
            Some(_) => !merging.are_homes_unsettled(replica),
        };
        self.deadline_us = Some(next_tick_us(now, is_at_rest));
        map.others().filter(|peer| self.started.insert(*peer)).collect()
    }

    /// Whether a step would ask for a receiver.
    #[must_use]
    pub fn lacks_receiver(&self, replica: &Replica) -> bool {
        replica.merging.map().others().any(|peer| !self.started.contains(&peer))
    }

    /// The uptime at which the next step is due, or `None` in single-leader mode.
    #[must_use]
    pub fn deadline_us(&self) -> Option<u64> {
        self.deadline_us
    }
}
