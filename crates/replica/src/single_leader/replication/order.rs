//! Commands for the peer thread, from workers and other threads.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use trefoil_clock::{ClusterId, NodeId};
use trefoil_cluster::state::Directive;

use crate::control::state::Electable;

/// A request for the peer thread.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerCommand {
    /// REPLICAOF: discard the local history and follow the leader at this client address.
    Follow {
        /// The leader's host.
        host: String,
        /// Its client port.
        port: u16,
    },
    /// REPLICAOF NO ONE: lead, in a new epoch.
    Lead,
    /// REPLICATION FORGET: remove a node from the electable set and stop retaining log for it.
    Forget(NodeId),
    /// The configuration of acknowledgements, limits or secrets has changed.
    Reconfigure,
    /// A snapshot has completed or failed.
    SnapshotEnded,
    /// Execute a directive from the control plane.
    Agreed {
        /// The cluster that issued it.
        cluster: ClusterId,
        /// The role that this node must take.
        directive: Directive,
    },
    /// The control plane has committed an electable set.
    Published(Electable),
    /// Hand leadership over.
    HandOver {
        /// The successor.
        to: NodeId,
        /// The timeout in milliseconds, after which this node remains the leader.
        within_ms: u64,
    },
    /// Abort the handover and keep leading.
    LeadOn,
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

    /// Whether the peer thread has taken all commands.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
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
    fn a_command_replaces_an_earlier_one_of_its_kind() {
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
