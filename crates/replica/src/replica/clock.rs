//! Connects a replica to the node's clock.

use trefoil_clock::defect::{Defect, is_planted};
use trefoil_clock::{ClockInputs, ClockStatus, SortedSet};

use super::Replica;
use crate::single_leader::replication::Role;

impl Replica {
    /// Whether expired keys must be hidden instead of deleted, because the time may be fast.
    #[inline]
    #[must_use]
    pub fn holds_expiry(&self) -> bool {
        self.clock.get().is_some_and(|clock| clock.holds_expiry())
            && !is_planted(Defect::ExpiryNotHeld)
    }

    /// Whether writes are refused because peers would not merge their future timestamps.
    #[inline]
    #[must_use]
    pub fn are_stamps_ahead(&self) -> bool {
        self.clock.get().is_some_and(|clock| clock.are_stamps_ahead())
    }

    /// The state of the node's clock.
    #[must_use]
    pub fn clock_status(&self) -> ClockStatus {
        self.clock.get().map(|clock| clock.status()).unwrap_or_default()
    }

    /// Whether the replica has yet to learn who its peers are.
    #[must_use]
    pub fn awaits_members(&self) -> bool {
        let control = &self.control_plane;
        // The last node of a cluster still leads it.
        let is_member = self.replication.is_leading()
            || control.view().is_some_and(|view| view.state.is_managed());
        let topology = self.topology();
        (topology.is_managed() && !is_member)
            || (!topology.merges() && self.replication.role() == Role::Loading)
    }

    /// Whether this is, or may turn out to be, a REPLICAOF leader whose followers will report their
    /// clocks.
    #[must_use]
    pub fn awaits_followers(&self) -> bool {
        let follows = self.replication.leader().is_some();
        self.manual_followers(follows) > 0 || (!follows && self.awaits_members())
    }

    /// Steps the node's clock. The caller polls the clocks of `polled` peers.
    pub(crate) fn step_clock(&self, polled: usize) {
        let Some(clock) = self.clock.get() else { return };
        let sequencer = self.keyspace.sequencer();
        let follows = self.replication.leader().is_some();
        let peers = polled + self.manual_followers(follows);
        let (status, moved_ms) = clock.step(ClockInputs {
            peers: peers.max(usize::from(follows || self.awaits_members())),
            follows,
            newest_stamp_ms: self.topology().merges().then(|| sequencer.last().hlc.millis()),
        });
        if !is_planted(Defect::StampsNotPaced) {
            sequencer.pace_until(status.paced_until_ms);
        }
        if moved_ms != 0 {
            self.shift_pause(moved_ms);
            if is_planted(Defect::StalenessNotShifted) {
                let fresh_at_ms = self.replication.fresh_at_ms();
                self.replication.set_fresh_at_ms(fresh_at_ms.saturating_add_signed(-moved_ms));
            }
        }
    }

    /// How old a follower's data can be, if a probe has been answered.
    #[must_use]
    pub fn staleness_ms(&self) -> Option<u64> {
        let fresh_at_ms = self.replication.fresh_at_ms();
        (fresh_at_ms > 0).then(|| self.control_plane.lease.now_ms().saturating_sub(fresh_at_ms))
    }

    /// The REPLICAOF followers. They poll their leader, which does not know their peer addresses.
    fn manual_followers(&self, follows: bool) -> usize {
        if follows || self.topology().is_managed() {
            return 0;
        }
        let rows = self.replication.followers();
        let attached = rows.iter().filter(|row| row.state.is_attached()).map(|row| row.node);
        let mut followers: SortedSet<_> = attached.chain(self.replication.members()).collect();
        followers.remove(&self.replication.identity().node);
        followers.len()
    }
}
