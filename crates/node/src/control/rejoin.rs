//! The control driver's part in `on-corruption rejoin`.

use trefoil_clock::Epoch;
use trefoil_cluster::raft::Index;
use trefoil_replica::control::network::{ControlNetwork, Received};
use trefoil_replica::repair::rejoin;
use trefoil_replica::single_leader::replication::Role;

use super::ControlDriver;

/// The values whose change may outdate the file `node.peers`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    is_registered: bool,
    applied: Index,
    table_revision: Option<u64>,
    epoch: Epoch,
    role: Role,
    is_ready: bool,
}

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn on_rejoin_message(&mut self, message: &Received) {
        if let Some(reply) = rejoin::answer(&self.node.replica, &message.body) {
            self.network.reply(message, &reply);
        }
    }

    /// Has the file rewritten, on a thread that may wait for the disk.
    pub(super) fn note_place(&mut self) {
        let (replication, live) =
            (&self.node.replica.replication, &self.node.replica.control_plane.live);
        let place = Place {
            is_registered: self.control.is_start_agreed() && !self.control.is_joining(),
            applied: self.control.applied(),
            table_revision: live.view().map(|view| view.table.version.revision),
            epoch: replication.epoch(),
            role: replication.role(),
            is_ready: replication.is_ready(),
        };
        if self.place.replace(place) != Some(place) {
            self.node.replica.rejoin.note_change(place.is_registered);
        }
    }
}
