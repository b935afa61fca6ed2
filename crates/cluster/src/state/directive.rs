//! The role that the replicated state assigns to a node.
//!
//! A directive is a pure function of committed state. It is never stored, so it cannot disagree
//! with that state after a crash.

use trefoil_clock::{Epoch, NodeId, ShardId, SortedSet};
use trefoil_replication::single_leader::Acks;

use super::{Addresses, ControlState, Granted, MemberKind};

/// A node's role in a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Directive {
    /// No role: the node is a witness or not a member.
    Nothing,
    /// Become the leader of this epoch.
    Lead {
        /// The epoch.
        epoch: Epoch,
        /// The followers whose acknowledgements count: the electable set without this node.
        members: SortedSet<NodeId>,
        /// The `acks` rule that elections use.
        acks: Acks,
    },
    /// Resign this epoch. It was granted to an earlier process of this node on the strength of its
    /// log, and this process may have lost records since.
    Decline {
        /// The epoch.
        epoch: Epoch,
    },
    /// Follow this node.
    Follow {
        /// The leader's epoch.
        epoch: Epoch,
        /// The leader.
        leader: NodeId,
        /// The leader's addresses.
        addresses: Addresses,
    },
    /// Accept no more records of this epoch or an older one, and report the log's end (rule 9).
    Fence {
        /// The revoked epoch.
        epoch: Epoch,
    },
}

impl ControlState {
    /// The role of `node` in `shard`.
    #[must_use]
    pub fn directive(&self, shard: ShardId, node: NodeId) -> Directive {
        let (Some(shard), Some(member)) = (self.shards.get(&shard), self.members.get(&node)) else {
            return Directive::Nothing;
        };
        if member.kind == MemberKind::Witness {
            return Directive::Nothing;
        }
        let epoch = shard.epoch;
        if shard.granted == Granted::Revoked {
            return Directive::Fence { epoch };
        }
        if shard.leader == node && shard.generation != member.generation {
            return Directive::Decline { epoch };
        }
        if shard.leader == node {
            let members = shard.electable.iter().copied().filter(|&other| other != node).collect();
            return Directive::Lead { epoch, members, acks: shard.acks };
        }
        match self.members.get(&shard.leader) {
            Some(leader) => Directive::Follow {
                epoch,
                leader: shard.leader,
                addresses: leader.addresses.clone(),
            },
            None => Directive::Fence { epoch },
        }
    }
}
