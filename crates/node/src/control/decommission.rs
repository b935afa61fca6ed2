//! Disconnects the clients of a node that was prepared for removal, once it has been removed.
//!
//! Subscribers and blocked clients would otherwise wait forever, and a connection pool does not
//! reconnect after an error reply.

use trefoil_cluster::control::JoinRefused;
use trefoil_cluster::state::Drain;
use trefoil_config::region_map::Participation;
use trefoil_replica::control::network::ControlNetwork;

use super::ControlDriver;
use crate::clients::Mark;
use crate::mail::Mail;

impl<N: ControlNetwork> ControlDriver<N> {
    pub(super) fn check_decommission(&self) {
        let (node, vitals) = (&self.node, &self.node.replica.vitals);
        let is_prepared = vitals.has_removal_notice() || vitals.drain() == Some(Drain::Removal);
        if !is_prepared || vitals.is_decommissioned() {
            return;
        }
        if node.replica.members().participation() != Participation::Removed
            && self.control.refusal() != Some(JoinRefused::Removed)
        {
            return;
        }
        // This comes first, so that a client that reconnects is refused.
        vitals.set_decommissioned();
        tracing::info!("closing the client connections, because this node was removed");
        for record in node.clients.all() {
            let is_client = record.is_marked(Mark::ACCEPTED) || record.is_marked(Mark::DETACHED);
            if is_client && node.unregister(&record) {
                node.post.post(record.address.worker, Mail::Kill(vec![record.address]));
            }
        }
    }
}
