//! Commands for the peer thread, from workers and other threads.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use trefoil_clock::{ClusterId, NodeId};
use trefoil_cluster::state::{Directive, ResignReason};

use crate::control_plane::Electable;

/// A request for the peer thread.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerCommand {
    /// REPLICAOF: give this node's own history up and follow the leader whose clients use this address.
    Follow {
        /// Its host.
        host: String,
        /// Its port for clients.
        port: u16,
    },
    /// REPLICAOF NO ONE: lead, in a new epoch.
    Lead,
    /// REPLICATION FORGET: this node is not electable any more and nothing is kept for it.
    Forget(NodeId),
    /// The configuration of acknowledgements, limits or secrets has changed.
    Reconfigure,
    /// A snapshot was taken, or could not be.
    SnapshotEnded,
    /// Send a read-index probe to the leader.
    Probe,
    /// Execute a directive from the control plane.
    Agreed {
        /// Which cluster.
        cluster: ClusterId,
        /// What this node is to do.
        directive: Directive,
    },
    /// It is agreed who is electable.
    Published(Electable),
    /// Hand leadership over.
    HandOver {
        /// To whom.
        to: NodeId,
        /// Within this time, milliseconds; else this node leads on.
        within_ms: u64,
    },
    /// Abort the handover and keep leading.
    LeadOn,
    /// Give leadership back, whoever takes it.
    StepDown(ResignReason),
}

/// The command queue. It is bounded because a command replaces an earlier one of its kind.
#[derive(Default)]
pub struct PeerCommands(Mutex<VecDeque<PeerCommand>>);

impl PeerCommands {
    /// Queues a command. The caller wakes the peer thread.
    pub fn put(&self, order: PeerCommand) {
        let mut orders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let same_kind = |other: &PeerCommand| match order {
            PeerCommand::Forget(_) => *other == order,
            _ => std::mem::discriminant(other) == std::mem::discriminant(&order),
        };
        orders.retain(|other| !same_kind(other));
        orders.push_back(order);
    }

    /// Takes the oldest command.
    pub fn take(&self) -> Option<PeerCommand> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_order_takes_the_place_of_an_earlier_one_of_its_kind() {
        let orders = PeerCommands::default();
        for port in [1, 2] {
            orders.put(PeerCommand::Follow { host: "h".into(), port });
        }
        orders.put(PeerCommand::Forget(NodeId(1)));
        orders.put(PeerCommand::Forget(NodeId(2)));
        orders.put(PeerCommand::Forget(NodeId(1)));
        assert_eq!(orders.take(), Some(PeerCommand::Follow { host: "h".into(), port: 2 }));
        assert_eq!(orders.take(), Some(PeerCommand::Forget(NodeId(2))));
        assert_eq!(orders.take(), Some(PeerCommand::Forget(NodeId(1))));
        assert_eq!(orders.take(), None);
    }
}
